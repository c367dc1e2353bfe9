"""Judges the samples that jepsen-tests/src/client/answers.rs keeps: responses, frames and close codes."""

import json
import re

from description import CLOSE_CODES, DOCUMENT, OPERATIONS, frame_misfits, misfits, resolve

RESPONSES = DOCUMENT["components"]["responses"]
# These come before routing, so no operation lists them.
UNKNOWN_PATH = {"404": RESPONSES["NotFound"]}
UNKNOWN_METHOD = {"405": RESPONSES["MethodNotAllowed"]}
PREFLIGHT = {"204": RESPONSES["Done"], "403": RESPONSES["Forbidden"]}
PATH_PATTERNS = {
    template: re.compile(re.sub(r"\{\w+\}", "[^/]*", template.replace(".", r"\.").replace("{file}", ".+")))
    for template in DOCUMENT["paths"]
}


def sample_misfits(sample):
    if "frame" in sample:
        return frame_misfits(sample["frame"], sample["carrier"] + "Frame")
    if "close" in sample:
        return [] if sample["close"] in CLOSE_CODES else ["protocol.md lacks this close code"]
    if is_refused_by_parser(sample):
        return []
    status = str(sample["status"])
    responses = responses_of(*route_of(sample))
    response = responses.get(status) or responses.get(f"{status[0]}XX")
    if response is None:
        return ["the status is not described"]
    response = resolve(response)
    return [*header_misfits(sample, response), *body_misfits(sample, response)]


def is_refused_by_parser(sample):
    """Malformed HTTP never reaches the router, which adds headers to each of its answers."""
    names = {name for name, _ in sample["headers"]}
    return sample["status"] in (400, 431) and names <= {"connection", "content-length", "date"}


def route_of(sample):
    """The method and the path as the description has them. An unknown path is None."""
    method = "GET" if sample["method"] == "HEAD" else sample["method"]
    path = sample["path"].rstrip("/") or "/"
    for template, pattern in PATH_PATTERNS.items():
        if pattern.fullmatch(path):
            return method, template
    return method, None


def responses_of(method, path):
    if (method, path) in OPERATIONS:
        return OPERATIONS[method, path]["responses"]
    responses = UNKNOWN_METHOD if path else UNKNOWN_PATH
    return responses | PREFLIGHT if method == "OPTIONS" else responses


def header_misfits(sample, response):
    headers = dict(sample["headers"])
    for name, header in response.get("headers", {}).items():
        header, value = resolve(header), headers.get(name.lower())
        if value is not None:
            is_number = resolve(header["schema"])["type"] == "integer" and value.isdigit()
            yield from misfits(int(value) if is_number else value, header["schema"])
        elif header.get("required"):
            yield f"the header {name} is missing"


def body_misfits(sample, response):
    body = sample["body"]
    if "content" not in response:
        return ["no body is described"] if body else []
    media_type = dict(sample["headers"]).get("content-type", "").split(";")[0]
    if media_type not in response["content"]:
        return [f"the content type {media_type!r} is not described"]
    schema = response["content"][media_type].get("schema")
    if sample["method"] == "HEAD" or schema is None or not media_type.endswith("json"):
        return []
    try:
        return misfits(json.loads(body), schema)
    except json.JSONDecodeError:
        return ["the body is not JSON"]
