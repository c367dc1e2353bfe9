"""Derives fixed values on both sides of each bound of a schema. A validator tells the sides apart."""

import re
from collections.abc import Iterator
from functools import cache
from typing import Any

from description import resolve

Json = dict[str, Any]
# The path of the changed field, and the whole value.
Variant = tuple[str, Any]

ID = "01900000-0000-7000-8000-000000000001"
TYPES: Json = {"null": None, "boolean": True, "integer": 1, "string": "a", "array": [], "object": {}}
KEYWORDS = {
    *("type", "enum", "format", "pattern", "minLength", "maxLength", "minimum", "maximum"),
    *("items", "minItems", "maxItems", "anyOf"),
    *("properties", "required", "propertyNames", "additionalProperties"),
    *("description", "default", "examples", "x-omitempty"),
}


def variants(schema: Json, base: Any = None) -> Iterator[Variant]:
    """Yields values that differ from a valid one in at most one place."""
    schema = flatten(schema)
    assert schema.keys() <= KEYWORDS, f"bounds.py has no values for {schema.keys() - KEYWORDS}"
    for choice in schema.get("anyOf", []):
        yield from variants(choice, base)
    if "type" not in schema:
        return
    base = simplest(schema) if base is None else base
    other_types = [value for value in TYPES.values() if type(value) is not type(base)]
    yield from (("", value) for value in [base, *other_types, *edges(schema, base)])
    if "items" in schema:
        for path, item in variants(schema["items"], base[0]):
            yield path, [item, *base[1:]]
    if isinstance(base, dict):
        yield from field_variants(schema, base)


def simplest(schema: Json) -> Any:
    """Returns a small valid value."""
    schema = flatten(schema)
    if listed := schema.get("enum") or schema.get("examples"):
        return listed[0]
    if "anyOf" in schema:
        return simplest(schema["anyOf"][0])
    if "pattern" in schema:
        return pattern_texts(schema["pattern"])[0]
    kind = schema.get("type", "integer")
    match kind if isinstance(kind, str) else kind[0]:
        case "string":
            return ID if schema.get("format") == "uuid" else "a" * schema.get("minLength", 1)
        case "integer":
            return max(schema.get("minimum", 1), 1)
        case "array":
            return [simplest(schema["items"])] * schema.get("minItems", 1)
        case "object":
            return {name: simplest(schema["properties"][name]) for name in schema.get("required", [])}
        case other:
            return TYPES[other]


def flatten(schema: Json) -> Json:
    """Merges the schemas that this one refers to or extends."""
    own = {name: value for name, value in schema.items() if name not in ("$ref", "allOf")}
    for parent in map(flatten, [resolve(schema)] if "$ref" in schema else schema.get("allOf", [])):
        properties = parent.get("properties", {}) | own.get("properties", {})
        required = parent.get("required", []) + own.get("required", [])
        own = parent | own | {"properties": properties, "required": required}
    return own


def edges(schema: Json, base: Any) -> Iterator[Any]:
    yield from around(schema.get("minimum"), schema.get("maximum"))
    for length in sizes(schema, "Length"):
        yield "a" * length
    for count in sizes(schema, "Items"):
        yield [base[0]] * count
        if "maxLength" in flatten(schema["items"]):
            yield [f"item-{index}" for index in range(count)]
    if "enum" in schema:
        yield from [*schema["enum"], base.swapcase(), "unlisted", ""]
    if "pattern" in schema:
        yield from [*pattern_texts(schema["pattern"]), ""]
    if schema.get("format") == "uuid":
        yield from [base.upper(), base[:-1], base + "0", base.replace("-", "")]
    if isinstance(base, bool):
        yield not base
    elif isinstance(base, int):
        yield base + 0.5


def field_variants(schema: Json, base: Json) -> Iterator[Variant]:
    for name, field in schema.get("properties", {}).items():
        yield f".{name}", {key: value for key, value in base.items() if key != name}
        for path, value in variants(field, base.get(name)):
            yield f".{name}{path}", base | {name: value}
    others = schema.get("additionalProperties")
    if others is False:
        yield "", base | {"unlisted": 1}
    others = others if isinstance(others, dict) else {}
    for path, value in variants(others):
        yield path, base | {"key": value}
    for _, name in variants(schema.get("propertyNames", {})):
        if isinstance(name, str):
            yield "", base | {name: simplest(others)}


def around(low: int | None, high: int | None) -> list[int]:
    return ([] if low is None else [low - 1, low]) + ([] if high is None else [high, high + 1])


def sizes(schema: Json, unit: str) -> list[int]:
    low, high = schema.get(f"min{unit}"), schema.get(f"max{unit}")
    return [] if low is high is None else [size for size in around(low or 0, high) if size >= 0]


@cache
def pattern_texts(pattern: str) -> list[str]:
    """Returns a match, and then texts at the edges of each repetition and character class."""
    # The standard library has no public parser for patterns.
    return list(dict.fromkeys(sequence_texts(vars(re)["_parser"].parse(pattern))))


def sequence_texts(nodes: Any) -> list[str]:
    choices = [node_texts(str(kind), argument) for kind, argument in nodes]
    first = [texts[0] for texts in choices]
    return ["".join([*first[:at], it, *first[at + 1 :]]) for at, texts in enumerate(choices) for it in texts]


def node_texts(kind: str, argument: Any) -> list[str]:
    match kind:
        case "AT":
            return ["", "+"]
        case "ANY":
            return ["a"]
        case "LITERAL":
            return [chr(argument), ""]
        case "RANGE":
            return [chr(code) for code in (*argument, argument[0] - 1, argument[1] + 1)]
        case "IN":
            return [text for member in argument for text in sequence_texts([member])]
        case "BRANCH":
            return [text for branch in argument[1] for text in sequence_texts(branch)]
        case "SUBPATTERN":
            return sequence_texts(argument[-1])
        case "MAX_REPEAT":
            low, high, nodes = argument
            texts = sequence_texts(nodes)
            counts = around(low, None if str(high) == "MAXREPEAT" else high)
            return [text + texts[0] * (low - 1) for text in texts] + [texts[0] * count for count in counts]
    raise NotImplementedError(f"bounds.py has no texts for {kind}")
