"""Loaded by schemathesis, which runs in the folder that test_schemathesis.py has prepared."""

import json
import re
from contextlib import suppress
from functools import cache
from pathlib import Path
from urllib.parse import parse_qs, parse_qsl, urlencode, urlsplit

import schemathesis
from schemathesis.openapi.checks import EnsureResourceAvailability, RejectedPositiveData, UseAfterFree

import cluster

IDS = json.loads(Path("ids.json").read_text())
UUID = "[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"
ID_IN_PATH = re.compile(f"/(servers|channels|jobs|scheduled)/({UUID})")
SERVER = f"/api/servers/{IDS['servers']}"
CHANNEL = f"{SERVER}/channels/{IDS['channels']}"
SEQ_IN_PATH = re.compile(f"(?<={CHANNEL}/messages/)[0-9]{{1,19}}(?=/|$)")
ERA_IN_QUERY = re.compile(r"(?<![^&])era=[^&]*")
AGENT_IN_PATH = re.compile("(?<=/agents/)[a-z][a-z0-9_-]{0,31}(?=/|$)")
SUBSCRIPTION_IN_PATH = re.compile("(?<=/subscriptions/)[a-z0-9][a-z0-9_-]{0,63}(?=/|$)")
USER_IN_PATH = re.compile("(?<=^/api/users/)[A-Za-z0-9]{1,64}(?=/|$)")
JOB_IN_PATH = re.compile(f"{CHANNEL}/jobs/{UUID}(?=/)")
LEASE = re.compile("[0-9a-fA-F]{48}")
# The form of "invalid type: floating point" for the fields that a node checks by itself.
WHOLE_FLOAT = re.compile(r'": [0-9]+(\.0|(\.[0-9]+)?e\+[0-9]+)[,}]')
minted = set(IDS.values())
# The agents and subscriptions that schemathesis has defined or deleted.
written_agents = set()
written_subscriptions = set()

# These operations would delete, trim or end what the others need. They get a spare target, which is created
# in this collection with this body.
SPARE_SERVER = ("/api/servers", {"name": "Spare server"})
SPARE_CHANNEL = (f"{SERVER}/channels", {"name": "spare"})
SPARE_MESSAGE = (f"{CHANNEL}/messages", {"message": "Spare"})
SPARE_STREAM = (f"{CHANNEL}/messages", {"streaming": True})
SPARES = {
    "updateServer": SPARE_SERVER,
    "deleteServer": SPARE_SERVER,
    "updateChannel": SPARE_CHANNEL,
    "deleteChannel": SPARE_CHANNEL,
    "editMessage": SPARE_MESSAGE,
    "deleteMessage": SPARE_MESSAGE,
    "appendText": SPARE_STREAM,
    "stopStream": SPARE_STREAM,
}
# The paths that schemathesis believes to be deleted, although a spare was deleted instead.
spared = set()

# A request that fits its schemas may be refused only by these rules, which the description states in words.
RULES_BEYOND_SCHEMAS = [
    # One parameter depends on another, or on the token.
    "are mutually exclusive",
    "cannot have If-Match",
    'cannot have "streaming" or "timestamp"',
    "missing field `username`",
    '"username" is missing',
    '"q" is missing',
    "This needs a user's token",
    "missing field `message`",
    "missing field `text`",
    "An edit needs the field",
    "unless changes=true",
    "transaction cannot be scheduled",
    "The message of a transaction needs",
    "name different users",
    "A transaction needs a key",
    "A wait needs the field",
    "must name at least one user",
    "so it cannot have another",
    '"provider" is missing',
    "only to a model",
    "only to a worker",
    "a key can be in only one of",
    "cannot block themselves",
    "cannot delete themselves",
    "Only an import can set",
    # They depend on the state, or on the clock.
    "beyond the channel's head",
    "The channel's head is",
    "The channel was recovered",
    "has another version",
    "key was used for another request",
    "index was used for another append",
    "days ahead",
    "must be a future Unix time",
    "The oldest message kept is",
    "Threads do not nest",
    "between the channel's last timestamp",
    "neither text nor data",
    "The reply would be empty",
    "must name an agent that has shared",
    "is not a worker",
    "channels have no agents",
    # Texts are judged after trimming and normalising, or by their bytes.
    "name must have 1 to 100 characters",
    "key must have 1 to 255 bytes",
    "key must have 1 to 256 bytes",
    "reaction must have 1 to 64 bytes",
    "message must have 1 to",
    "1 to 16 words",
    "must not be blank",
    "must not contain control characters",
    # Some routes ignore an invalid `username`, so its schema allows any string.
    "username must have 1 to",
    # The schemas allow further fields, which may be the restrictions of other routes.
    "cannot apply the field",
    # Repeated names and the caller's own do not count.
    "can name at most",
    # For JSON Schema 1.0 is an integer; a node takes digits only.
    "invalid type: floating point",
    # Addresses are judged as in the configuration file.
    "must be host:port",
    "must name the machine",
    "must differ from api",
    "An address may have",
    # Python sends headers in Latin-1.
    "Idempotency-Key is not valid UTF-8",
    # Exact patterns, for a list of tags and for 64 bits in digits, would be unreadable.
    "must be the seq of a message",
    "must be the id of an event",
    "must be a position such as",
    "must be taken from the header Link",
    "must come from the Link header",
    "If-Match must be",
    # Schemathesis opens no sockets.
    "This path takes WebSockets",
]
# Schemathesis cannot know these values.
PROBLEMS_BEYOND_SCHEMAS = ["/problems/unknown-endpoint", "/problems/unknown-receipt"]


@schemathesis.hook
def before_call(context, case, kwargs):
    """Replaces invented ids by real ones. Malformed ids stay, and so does one in sixteen, for the 404.

    Likewise, most values of `seq` and `era`, names of agents and subscriptions, leases, receipts
    and invitation codes are replaced.
    """

    def real(match):
        collection, given = match.groups()
        stays = given in minted or given.endswith("e")
        return f"/{collection}/{given if stays else IDS[collection]}"

    def real_seq(match):
        return match[0] if match[0].endswith("9") else str(IDS["messages"])

    def real_era(match):
        return match[0] if match[0].endswith("0") else f"era={IDS['era']}"

    def rewrite(request):
        url = urlsplit(request.url)
        path = SEQ_IN_PATH.sub(real_seq, ID_IN_PATH.sub(real, url.path))
        query = ERA_IN_QUERY.sub(real_era, url.query)
        if "Membership" in case.operation.definition.raw["tags"]:
            query = as_dry_run(query)
        path = with_lease(request, url, with_agent(case, url, path))
        if operation_id(case).startswith("claim"):
            prepare_claim(request, url, path)
        path = with_subscription(case, url, path)
        if operation_id(case).startswith("pull"):
            shorten_wait(request)
        if operation_id(case).startswith(("ack", "nack", "extend", "isolate", "skip")):
            replace_receipts(request, origin_of(url), path)
        if operation_id(case) in ("deleteUser", "getUserDeletion"):
            # The other operations need their users and messages.
            path = USER_IN_PATH.sub(IDS["users"], path)
        if operation_id(case) == "acceptInvite":
            replace_code(request)
        request.url = url._replace(path=with_spare(case, url, path), query=query).geturl()
        return request

    # `auth` is how requests lets a caller edit a finished request. If the case were edited instead,
    # schemathesis would validate it again, and count the percent signs of a user name as characters.
    kwargs["auth"] = rewrite


def as_dry_run(query):
    """Keeps the cluster from losing a node, and from dialing an invented address. A malformed flag stays."""
    pairs = parse_qsl(query, keep_blank_values=True)
    pairs = [(name, "true" if (name, value) == ("dry_run", "false") else value) for name, value in pairs]
    return urlencode(pairs if "dry_run" in dict(pairs) else [*pairs, ("dry_run", "true")])


def with_agent(case, url, path):
    """Lets reads and claims find a real worker, and keeps writes away from it."""
    given = AGENT_IN_PATH.search(path)
    if not given:
        return path
    name = given[0]
    if case.method in ("PUT", "DELETE"):
        written_agents.add(name)
        if name == IDS["agents"]:
            spared.add(url.path)
            name = "spare"
    elif operation_id(case) == "claimClusterJob":
        name = name if name.endswith("e") else "cluster-worker"
    elif name not in written_agents and not name.endswith("e"):
        name = IDS["agents"]
    return AGENT_IN_PATH.sub(name, path, 1)


def prepare_claim(request, url, path):
    """Gives a claim a job to find, and shortens its wait in case there is none."""
    agent = path.split("/")[-2]
    if agent in ("cluster-worker", IDS["agents"]):
        command(origin_of(url), agent)
    shorten_wait(request)


def shorten_wait(request):
    with suppress(AttributeError, TypeError, ValueError):
        body = json.loads(request.body)
        if type(body.get("wait_ms")) is int and 0 < body["wait_ms"] <= 60_000:
            request.prepare_body(None, None, body | {"wait_ms": 1})


def with_subscription(case, url, path):
    """Lets most requests find a real subscription, and keeps definitions and deletions away from it."""
    given = SUBSCRIPTION_IN_PATH.search(path)
    if not given:
        return path
    name = given[0]
    if case.method in ("PUT", "DELETE"):
        written_subscriptions.add(name)
        if name == IDS["subscriptions"]:
            spared.add(url.path)
            name = "spare"
    elif not name.endswith("e") and (case.method != "GET" or name not in written_subscriptions):
        name = IDS["subscriptions"]
    return SUBSCRIPTION_IN_PATH.sub(name, path, 1)


def replace_receipts(request, origin, path):
    """Replaces a list of one string by the receipt of a real batch."""
    subscription = path.rpartition("/")[0]
    if subscription not in (f"{scope}/subscriptions/{IDS['subscriptions']}" for scope in ("/api", SERVER)):
        return
    with suppress(KeyError, TypeError, ValueError):
        body = json.loads(request.body)
        if type(body["receipts"]) is list and list(map(type, body["receipts"])) == [str]:
            request.prepare_body(None, None, body | {"receipts": receipts_for(origin, path)})


@cache
def receipts_for(origin, path):
    """Pulls the batch of a new channel, or an earlier one. Each action can be repeated."""
    assert cluster.post(f"{origin}{SERVER}/channels", name="events").ok
    pull = cluster.post(f"{origin}{path.rpartition('/')[0]}/pull", wait_ms=30_000, lease_ms=3_600_000)
    assert pull.ok, pull.text
    receipts = [batch["receipt"] for batch in pull.json()["batches"]]
    if path.endswith("/skip"):
        # A batch that is not failing can be skipped only as a repeat.
        assert cluster.post(f"{origin}{path.removesuffix('skip')}ack", receipts=receipts).ok
    return receipts


def replace_code(request):
    with suppress(AttributeError, KeyError, TypeError, ValueError):
        body = json.loads(request.body)
        if not body["code"].endswith("e"):
            request.prepare_body(None, None, body | {"code": IDS["code"]})


def with_lease(request, url, path):
    """Replaces a well-formed lease, and the job in the path, by those of a real claim."""
    lease = request.headers.get("Accord-Lease", "")
    if not (isinstance(lease, str) and LEASE.fullmatch(lease) and JOB_IN_PATH.search(path)):
        return path
    if lease.endswith("e") or not (job := held_job(origin_of(url))):
        return path
    request.headers["Accord-Lease"] = job["lease"]
    return JOB_IN_PATH.sub("/api/servers/{server}/channels/{channel}/jobs/{job}".format(**job), path)


@cache
def command(origin, agent):
    """Starts a job in a new channel, because a channel has a limit on unfinished jobs."""
    channel = cluster.post(f"{origin}{SERVER}/channels", name="jobs")
    assert channel.ok, channel.text
    messages = f"{origin}{SERVER}/channels/{channel.json()['id']}/messages"
    return cluster.post(messages, username="asker", message=f"/{agent} hello").ok


@cache
def held_job(origin):
    """Returns None if schemathesis has banned the asker or the agent."""
    if not command.__wrapped__(origin, "holder"):
        return None
    claim = cluster.post(f"{origin}/api/agents/holder/claim", wait_ms=10_000, lease_ms=3_600_000)
    assert claim.ok, claim.text
    return claim.json() if claim.content else None


def origin_of(url):
    return f"{url.scheme}://{url.netloc}"


def with_spare(case, url, path):
    """Replaces the shared target in the path by a spare, if the operation needs one."""
    operation = operation_id(case)
    if operation not in SPARES:
        return path
    collection, _ = SPARES[operation]
    shared = f"{collection}/{IDS[collection.rpartition('/')[2]]}"
    if not f"{path}/".startswith(f"{shared}/"):
        return path
    if case.method == "DELETE":
        spared.add(url.path)
    author = parse_qs(url.query).get("username", [""])[0][:255] or None
    target = spare(origin_of(url), operation, author)
    return path.replace(shared, f"{collection}/{target}", 1)


@cache
def spare(origin, operation, author):
    collection, body = SPARES[operation]
    response = cluster.post(origin + collection, username=author, **body)
    created = response.json()
    if created.get("type") == "/problems/banned":
        # Schemathesis has banned the author. No message has this seq.
        return 0
    assert response.ok, response.text
    return created.get("seq", created["id"])


def operation_id(case):
    return case.operation.definition.raw["operationId"]


@schemathesis.hook
def after_call(context, case, response):
    if 200 <= response.status_code < 300:
        is_json = response.headers.get("content-type") == ["application/json"]
        if case.method == "POST" and is_json:
            minted.add(response.json().get("id"))
        if operation_id(case) in SPARES and case.method != "PATCH":
            spare.cache_clear()
        if operation_id(case) in ("pauseJob", "releaseJob", "completeJob", "failJob"):
            held_job.cache_clear()
        if operation_id(case).startswith("extend"):
            receipts_for.cache_clear()
        if operation_id(case).startswith("claim") and is_json:
            command.cache_clear()
        with open("succeeded.txt", "a") as file:
            print(case.method, case.operation.path, file=file)


@schemathesis.hook
def filter_failure(context, failure, case, response):
    """True keeps the failure."""
    if isinstance(failure, UseAfterFree) and case.formatted_path.startswith(tuple(spared)):
        return False
    if isinstance(failure, EnsureResourceAvailability | UseAfterFree):
        # A stale read may miss the write before it.
        return "consistency=stale" not in response.request.url
    if not isinstance(failure, RejectedPositiveData) or not response.content:
        return True
    problem = response.json()
    if "must be an integer" in problem["detail"] and WHOLE_FLOAT.search(json.dumps(case.body, default=str)):
        return False
    is_beyond_schemas = any(rule in problem["detail"] for rule in RULES_BEYOND_SCHEMAS)
    return not (is_beyond_schemas or problem["type"] in PROBLEMS_BEYOND_SCHEMAS)
