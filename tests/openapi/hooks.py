"""Loaded by schemathesis, which runs in the folder that test_schemathesis.py has prepared."""

import json
import re
from pathlib import Path

import schemathesis
from schemathesis.openapi.checks import EnsureResourceAvailability, RejectedPositiveData, UseAfterFree

IDS = json.loads(Path("ids.json").read_text())
UUID = "[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"
ID_IN_PATH = re.compile(f"/({'|'.join(IDS)})/({UUID})")
minted = set(IDS.values())

# A request that fits its schemas may be refused only by these rules, which the description states in words.
RULES_BEYOND_SCHEMAS = [
    # One parameter depends on another, or on the token.
    "are mutually exclusive",
    "cannot have If-Match",
    "missing field `username`",
    '"username" is missing',
    # They depend on the state, or on the clock.
    "beyond the channel's head",
    "The channel's head is",
    "The channel was recovered",
    "key was used for another request",
    "days ahead",
    # Texts are judged after trimming and normalising, or by their bytes.
    "name must have 3 to 100 characters",
    "key must have 1 to 255 bytes",
    "must not be blank",
    "must not contain control characters",
    # For JSON Schema 1.0 is an integer; `deliver_at` takes digits only.
    "invalid type: floating point",
    # Python sends headers in Latin-1.
    "Idempotency-Key is not valid UTF-8",
    # Exact patterns, for a list of tags and for 64 bits in digits, would be unreadable.
    "must be the seq of a message",
    "must be taken from the header Link",
    "If-Match must be",
    # Schemathesis opens no sockets.
    "This path takes WebSockets",
]


@schemathesis.hook
def before_call(context, case, kwargs):
    """Replaces invented ids by real ones. Malformed ids stay, and so does one in sixteen, for the 404."""

    def real(match):
        collection, given = match.groups()
        stays = given in minted or given.endswith("e")
        return f"/{collection}/{given if stays else IDS[collection]}"

    def rewrite(request):
        request.url = ID_IN_PATH.sub(real, request.url)
        return request

    # `auth` is how requests lets a caller edit a finished request. If the case were edited instead,
    # schemathesis would validate it again, and count the percent signs of a user name as characters.
    kwargs["auth"] = rewrite


@schemathesis.hook
def after_call(context, case, response):
    if 200 <= response.status_code < 300:
        if case.method == "POST":
            minted.add(response.json().get("id"))
        with open("succeeded.txt", "a") as file:
            print(case.method, case.operation.path, file=file)


@schemathesis.hook
def filter_failure(context, failure, case, response):
    """True keeps the failure."""
    if isinstance(failure, EnsureResourceAvailability | UseAfterFree):
        # A stale read may miss the write before it.
        return "consistency=stale" not in response.request.url
    if not isinstance(failure, RejectedPositiveData) or not response.content:
        return True
    detail = response.json()["detail"]
    return not any(rule in detail for rule in RULES_BEYOND_SCHEMAS)
