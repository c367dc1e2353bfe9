"""What the Rust integration tests were answered fits the description."""

import json
import os
from pathlib import Path

import pytest

from answers import route_of, sample_misfits
from description import OPERATIONS

ID = "01900000-0000-7000-8000-000000000001"
SERVER = {"id": ID, "name": "Sample server"}
MESSAGE = {"type": "message", "id": ID, "timestamp": 1, "username": "ada", "message": "Hello", "seq": 1}


@pytest.fixture(scope="module")
def samples():
    folder = os.environ.get("ACCORD_ANSWERS")
    if not folder:
        pytest.skip("ACCORD_ANSWERS is not set; `make test-all` sets it")
    files = sorted(Path(folder).glob("*.jsonl"))
    recorded = [json.loads(line) for file in files for line in file.read_bytes().splitlines()]
    return [sample for sample in recorded if not is_from_another_server(sample)]


def is_from_another_server(sample):
    """The tests also talk to an S3 server, and to an nginx whose nodes are down."""
    server = dict(sample.get("headers", [])).get("server", "")
    return server.startswith("SeaweedFS") or (server.startswith("nginx") and sample["status"] == 502)


def test_every_answer_fits(samples):
    wrong = [complaint_about(sample, found) for sample in samples if (found := sample_misfits(sample))]
    if wrong:
        pytest.fail("\n".join(wrong), pytrace=False)


def complaint_about(sample, found):
    subject = "{method} {path} {status} {body}".format(**sample) if "status" in sample else json.dumps(sample)
    return "\n    ".join([subject[:500], *found])


def test_the_samples_are_those_of_a_whole_run(samples):
    answered = {route_of(sample) for sample in samples if "status" in sample}
    assert set(OPERATIONS) - answered == set(), "no integration test has asked these routes"
    carriers = {sample["carrier"] for sample in samples if "frame" in sample}
    assert carriers == {"PlainSocket", "RichSocket", "MultiplexedSocket", "EventStream"}


def listing(*items, path="/api/servers", status=200, media_type="application/json"):
    headers = [["content-type", media_type]]
    return {"method": "GET", "path": path, "status": status, "headers": headers, "body": json.dumps(items)}


@pytest.mark.parametrize(
    ("sample", "complaint"),
    [
        (listing(SERVER | {"owner": "ada"}), "'owner' was unexpected"),
        (listing({"id": ID}), "'name' is a required"),
        (listing(SERVER | {"id": "1"}), "is not a 'uuid'"),
        (listing(SERVER, status=201), "status"),
        (listing(SERVER, path="/api/unknown"), "status"),
        (listing(SERVER, media_type="text/plain"), "content type"),
        (listing(path=f"/api/servers/{ID}/channels/{ID}/messages"), "Accord-Seq is missing"),
        ({"carrier": "RichSocket", "frame": MESSAGE | {"edited": True}}, "'edited' was unexpected"),
        ({"carrier": "MultiplexedSocket", "frame": MESSAGE}, "'channel' is a required"),
        ({"carrier": "PlainSocket", "frame": {"type": "pong"}}, "no such type"),
        ({"carrier": "RichSocket", "frame": MESSAGE | {"pos": 1.1}}, "is not of type 'string'"),
        ({"carrier": "RichSocket", "frame": {"type": "ack", "seq": 1}}, "'pos' is a required"),
        ({"carrier": "PlainSocket", "frame": {"type": "deleted", "pos": "1.1", "seq": 1}}, "no such type"),
        ({"close": 4999}, "close code"),
    ],
)
def test_a_planted_mistake_is_found(sample, complaint):
    assert complaint in "\n".join(sample_misfits(sample))
