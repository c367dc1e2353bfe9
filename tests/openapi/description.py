"""Reads docs/openapi.json, and judges values by its schemas."""

import json
import re
from functools import cache
from pathlib import Path

import jsonschema_rs
from jsonschema import Draft202012Validator, FormatChecker

ROOT = Path(__file__).resolve().parents[2]
FILE = ROOT / "docs/openapi.json"
DOCUMENT = json.loads(FILE.read_text("utf-8"))
SCHEMAS = DOCUMENT["components"]["schemas"]
OPERATIONS = {
    (method.upper(), path): operation
    for path, item in DOCUMENT["paths"].items()
    for method, operation in item.items()
    if method != "parameters"
}
PROTOCOL = (ROOT / "docs/reference/protocol.md").read_text("utf-8")
CLOSE_CODES = {int(code) for code in re.findall(r"^\| (\d{4}) \|", PROTOCOL, re.MULTILINE)}


def resolve(node):
    while "$ref" in node:
        _, _, section, name = node["$ref"].split("/")
        node = DOCUMENT["components"][section][name]
    return node


def objects(node):
    """Every JSON object in a tree."""
    if isinstance(node, dict):
        yield node
        node = list(node.values())
    if isinstance(node, list):
        for child in node:
            yield from objects(child)


def closed(schema):
    """The schema, refusing fields that it does not describe.

    The published schemas stay open, since clients must accept the fields of later versions.
    """
    return {**closed_inside(schema), "unevaluatedProperties": False}


def closed_inside(schema):
    """Closes fields and items, but not the schema itself: another may extend it."""
    schema = dict(schema)
    if "properties" in schema:
        schema["properties"] = {name: closed(field) for name, field in schema["properties"].items()}
    if "items" in schema:
        schema["items"] = closed(schema["items"])
    return schema


COMPONENTS = {"schemas": {name: closed_inside(schema) for name, schema in SCHEMAS.items()}}


def rooted(schema):
    return {**closed(schema), "components": COMPONENTS}


@cache
def compiled(schema_json):
    return jsonschema_rs.Draft202012Validator(rooted(json.loads(schema_json)), validate_formats=True)


def misfits(value, schema):
    """What is wrong with the value, as sentences."""
    # The compiled validator is far faster, but knows more formats. The other one judges what it rejects.
    if compiled(json.dumps(schema)).is_valid(value):
        return []
    errors = Draft202012Validator(rooted(schema), format_checker=FormatChecker()).iter_errors(value)
    return [f"{error.json_path}: {error.message:.300}" for error in errors]


def choice_for(frame, union):
    """The alternative of a schema such as RichSocketFrame that fits the frame best, or None."""
    choices = SCHEMAS[union]["oneOf"]
    # The acks of a message and of a change share their `type`.
    same_type = [it for it in choices if resolve(it)["properties"]["type"]["const"] == frame.get("type")]
    return min(same_type, key=lambda choice: len(misfits(frame, choice)), default=None)


def frame_misfits(frame, union):
    schema = choice_for(frame, union)
    return misfits(frame, schema) if schema else [f"{union} has no such type"]
