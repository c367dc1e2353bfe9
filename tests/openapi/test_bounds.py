"""Fixed requests on both sides of each declared bound: nodes accept the valid ones and refuse the others.

Each request differs from a successful one in one input. Every run sends the same requests, apart from the
ids, ports and times of their targets.
"""

import json
import re
import reprlib
from collections.abc import Iterator
from contextlib import closing
from functools import cache
from typing import Any

import jsonschema_rs
import pytest

import cluster
from answers import sample_misfits
from bounds import Json, Variant, variants
from description import OPERATIONS, SCHEMAS
from targets import Target, as_text, inputs

ROUTES = {operation["operationId"]: route for route, operation in OPERATIONS.items()}
ABSENT = ...
# A removal needs a fourth node, and the others need `accord dev`.
NEVER_SUCCEED = {"removeNode", "killNode", "startNode", "addDevNode", "removeDevNode"}
# An operation is tested with each of these changes to its examples, so that no other rule hides a bound.
OVERRIDES: dict[str, list[Json]] = {
    "searchServer": [{"query.author": "ada"}],
    "listMyChannels": [{}, {"query.order": "recent"}],
    "connectChannel": [{"query.changes": True}],
    "streamEvents": [{"query.changes": True}],
    "transact": [{"body": {"set": {"turn": 1}, "message": {"message": "Hello"}}}],
    "putServerAgent": [{}, {"body": {"kind": "model", "provider": "away"}}],
}
# Only these rules may refuse a valid request. The patterns match the changed input and the problem.
RULES = {
    # One input depends on another.
    r"body.*\.(message|text)$": "needs the field|missing field|reply would be empty",
    r"completeJob body$": "reply would be empty",
    r"completeJob body\.state\.message": "needs the field|cannot have another",
    r"message\.deliver_at": "cannot be scheduled",
    r"\.supersedes$": "only in a direct conversation with an agent",
    r"putServerAgent body\.(kind|provider|system_prompt|state)": '"provider" is missing|only to a|has shared',
    r"putServerAgent body\.parts": "only to a model whose",
    r"openDirect body\.(former_)?users": "at least one user|Only an import",
    r"grantInChannel body\.allow": "channels have no agents",
    r"query\.username": "needs a user's token|Another user wrote|does not belong|no such (channel|scheduled)",
    # The value must match the state or the clock.
    r"query\.era|Last-Event-ID": "was recovered",
    r"query\.after|Last-Event-ID": "beyond the channel's head",
    r"Accord-Lease": "lease has expired",
    r"\.(agent|thread)$": "no such (agent|message)",
    r"\.endpoint$": "must name an",
    r"\.expires_at$": "must be a future",
    r"\.timestamp$": "between the channel's last timestamp",
    r"\.follows$": "is not stored",
    r"\.if$": "has another version",
    r"\.index$": "next append must have",
    r"addNode body\.id": "already a member",
    r"removeNode|setReplication": "replicas need",
    # Exact patterns would be unreadable.
    r"query\.after": "must be a position",
    r"If-Match": "must be a seq in double quotes",
    r"(listMyChannels|exportUser) query\.cursor": "must come from the Link header",
}


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with cluster.running(tmp_path_factory.mktemp("bounds"), "[rates]\nenabled = false\n") as url:
        yield url


# The deletion of a user continues in the background, so it comes last.
@pytest.mark.parametrize("operation", sorted(ROUTES, key=lambda name: name == "deleteUser"))
def test_the_declared_bounds_hold(url: str, operation: str) -> None:
    found = [
        it for overrides in OVERRIDES.get(operation, [{}]) for it in mismatches(url, operation, overrides)
    ]
    if found:
        pytest.fail("\n".join(found), pytrace=False)


@pytest.mark.parametrize(
    ("bound", "complaint"),
    [
        ({"minLength": 1}, "invalid, but got 200"),
        ({"maxLength": 255}, "invalid, but got 200"),
        ({"maxLength": 257}, "valid, but got 400"),
        ({"pattern": "^[a-z]*$"}, "invalid, but got 200"),
    ],
)
def test_a_planted_bound_is_found(
    url: str, monkeypatch: pytest.MonkeyPatch, bound: Json, complaint: str
) -> None:
    words = inputs(ROUTES["searchServer"])["query.q"]
    monkeypatch.setitem(words, "schema", words["schema"] | bound)
    assert f": {complaint}" in next(mismatches(url, "searchServer", *OVERRIDES["searchServer"]))


def mismatches(url: str, operation: str, overrides: Json) -> Iterator[str]:
    route = ROUTES[operation]
    with closing(Target(url, route, overrides)) as target:
        response = target.send(target.request)
        assert (response["status"] < 300) != (operation in NEVER_SUCCEED), response
        yield from sample_misfits(response)
        for name, declared in inputs(route).items():
            for field, value in current_values(name, declared, target):
                request = {
                    key: it for key, it in (target.request | {name: value}).items() if it is not ABSENT
                }
                # A real change of the membership would disturb the other tests.
                if "Membership" in OPERATIONS[route]["tags"] and not request.get("query.dry_run"):
                    continue
                response = target.send(request)
                place, fits = f"{operation} {name}{field}", is_valid(name, declared, value)
                problems = sample_misfits(response)
                if not is_expected(place, fits, response):
                    problems.append(f"{'valid' if fits else 'invalid'}, but got {response['status']}")
                for problem in problems:
                    yield f"{place} = {reprlib.repr(value)}: {problem} {response['body'].strip():.300}"


def current_values(name: str, declared: Json, target: Target) -> Iterator[Variant]:
    """Derives each value from the target's current request, whose ids change after a write."""
    base, sent = target.request.get(name), set()
    found = values(name, declared, base)
    for index in range(len(found)):
        if base != target.request.get(name):
            base = target.request.get(name)
            found = values(name, declared, base)
        if (text := repr(found[index][1])) not in sent:
            sent.add(text)
            yield found[index]


def values(name: str, declared: Json, base: Any) -> list[Variant]:
    found = list(variants(declared["schema"], base))
    if name != "body":
        found = [(field, it) for field, it in found if isinstance(it, str | int | float)]
    if name.startswith("path."):
        # An empty segment selects another route.
        return [(field, it) for field, it in found if it != ""]
    return [*found, ("", ABSENT)]


def is_valid(name: str, declared: Json, value: Any) -> bool:
    if value is ABSENT:
        return not declared.get("required")
    fits = validator(json.dumps(declared["schema"])).is_valid
    return fits(value) or (name != "body" and fits(as_text(value)))


@cache
def validator(schema_json: str) -> jsonschema_rs.Draft202012Validator:
    schema = json.loads(schema_json) | {"components": {"schemas": SCHEMAS}}
    return jsonschema_rs.Draft202012Validator(schema, validate_formats=True)


def is_expected(place: str, fits: bool, response: Json) -> bool:
    status: int = response["status"]
    if status < 300:
        return fits
    if status == 404 and " path." in place:
        return True
    if not fits:
        return status == 400
    detail = json.loads(response["body"])["detail"]
    return any(re.search(where, place) and re.search(rule, detail) for where, rule in RULES.items())
