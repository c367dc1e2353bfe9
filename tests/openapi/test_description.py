"""The two documents agree with themselves, with each other and with the source."""

import json
import re
import tomllib
from collections import Counter

import openapi_spec_validator
import pytest

from description import (
    CLOSE_CODES,
    DOCUMENT,
    OPERATIONS,
    PROTOCOL,
    ROOT,
    SCHEMAS,
    choice_for,
    frame_misfits,
    misfits,
    objects,
    resolve,
)

# By the word after "text" on a code fence of protocol.md, and by how a line in it begins.
UNIONS = {
    ("plain", "←"): "PlainSocketFrame",
    ("rich", "→"): "RichClientFrame",
    ("rich", "←"): "RichSocketFrame",
    ("multiplexed", "→"): "MultiplexedClientFrame",
    ("multiplexed", "←"): "MultiplexedSocketFrame",
    ("events", "data:"): "EventStreamFrame",
}
EXAMPLES = [
    (UNIONS[kind, mark], json.loads(frame))
    for kind, block in re.findall(r"^```text (\w+)\n(.*?)^```", PROTOCOL, re.MULTILINE | re.DOTALL)
    for mark, frame in re.findall(r"^(\S+) (\{.*)$", block, re.MULTILINE)
]


def source(pattern):
    return "\n".join(path.read_text("utf-8") for path in ROOT.glob(pattern))


def routes():
    """What each route of the router needs, by method and path."""
    text = source("src/server/routes.rs")
    found = re.findall(r'\.add\(Method::(\w+), "([^"]+)", Need::(\w+)', text)
    assert len(found) == text.count(".add("), "a route is written in a form that this test cannot read"
    return {(method, path.replace("{*", "{")): need for method, path, need in found}


def test_the_file_is_valid_openapi():
    openapi_spec_validator.validate(DOCUMENT, cls=openapi_spec_validator.OpenAPIV31SpecValidator)


def test_no_two_components_have_the_same_name():
    """Generators derive a type from each name, whatever its section and its letter case."""
    names = Counter(
        re.sub(r"\W|_", "", name).lower() for it in DOCUMENT["components"].values() for name in it
    )
    assert [name for name, count in names.items() if count > 1] == []


def test_a_generated_update_clears_no_field_by_default():
    """Without `x-omitempty`, oapi-codegen sends null for a field that is not set."""

    def fields(schema):
        schema = resolve(schema)
        yield from schema.get("properties", {}).items()
        for base in schema.get("allOf", []):
            yield from fields(base)

    updates = [it["requestBody"] for (method, _), it in OPERATIONS.items() if method == "PATCH"]
    found = [field for it in updates for field in fields(it["content"]["application/json"]["schema"])]
    nullable = [(name, field) for name, field in found if not misfits(None, field)]
    assert nullable
    assert [name for name, field in nullable if not field.get("x-omitempty")] == []


def test_the_version_is_the_programs():
    manifest = tomllib.loads(source("Cargo.toml"))
    assert DOCUMENT["info"]["version"] == manifest["workspace"]["package"]["version"]


def test_each_route_is_described_and_the_reverse():
    assert set(OPERATIONS) == set(routes())


def test_the_public_routes_are_described_as_public():
    described = {route for route, operation in OPERATIONS.items() if operation.get("security") == []}
    assert described == {route for route, need in routes().items() if need in ("Nothing", "Lease")}


def test_each_kind_of_problem_is_explained():
    names = re.findall(r'"([a-z-]+)",\s*StatusCode::', source("src/**/*.rs"))
    assert "bad-request" in names
    text = json.dumps(DOCUMENT) + PROTOCOL
    assert [name for name in names if f"`{name}`" not in text] == []


def test_each_close_code_is_explained():
    codes = {int(code) for code in re.findall(r"Close::new\(\s*(\d+)", source("src/**/*.rs"))}
    assert 1001 in codes
    assert codes <= CLOSE_CODES


def test_the_examples_of_the_file_fit():
    for node in objects(DOCUMENT):
        if "example" in node:
            assert misfits(node["example"], node["schema"]) == []
        for example in node.get("examples", []):
            assert misfits(example, node) == []


@pytest.mark.parametrize(("union", "frame"), EXAMPLES)
def test_an_example_of_the_protocol_fits(union, frame):
    assert frame_misfits(frame, union) == []


def test_no_example_of_the_protocol_is_overlooked():
    assert len(EXAMPLES) == PROTOCOL.count('{"type"')


def test_each_frame_has_an_example():
    shown = {choice_for(frame, union)["$ref"].split("/")[-1] for union, frame in EXAMPLES}
    assert shown == {name for name in SCHEMAS if name.endswith("Frame")} - set(UNIONS.values())
