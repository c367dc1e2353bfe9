"""A subscription's events fit the description, whether they are pulled or pushed."""

import time

import pytest

import cluster
from description import DOCUMENT, SCHEMAS, misfits

PUSH = DOCUMENT["webhooks"]["subscriptionPush"]["post"]
WAIT_S_MAX = 60


def call(method, url, **body):
    response = cluster.send(method, url, body or None)
    assert response.ok, response.text
    return response.json() if response.content else None


def fitting(value, name):
    assert misfits(value, {"$ref": f"#/components/schemas/{name}"}) == []
    return value


@pytest.fixture
def server(url):
    return f"{url}/api/servers/{call('POST', f'{url}/api/servers', name='Sample server')['id']}"


def test_each_type_of_event_fits(server):
    seen = set()

    def pull_until(kind, name="all"):
        deadline = time.monotonic() + WAIT_S_MAX
        while kind not in seen:
            assert time.monotonic() < deadline, f"no {kind} among {seen}"
            pulled = call("POST", f"{server}/subscriptions/{name}/pull", wait_ms=1000)
            for batch in fitting(pulled, "PulledBatches")["batches"]:
                seen.update(event["type"] for event in batch["events"])
                call("POST", f"{server}/subscriptions/{name}/ack", receipts=[batch["receipt"]])

    for name in ("all", "stalled"):
        fitting(call("PUT", f"{server}/subscriptions/{name}"), "Subscription")
    channel = f"{server}/channels/{call('POST', f'{server}/channels', name='general')['id']}"
    call("POST", f"{channel}/messages", message="Hello")
    # The other subscription will have missed the second message.
    pull_until("message", "stalled")
    seen.clear()
    call("POST", f"{channel}/messages", streaming=True)
    pull_until("message")
    for kind, method, path, body in [
        ("appended", "POST", "/messages/2/append", {"index": 0, "text": "Hi", "end": True}),
        ("edited", "PATCH", "/messages/1", {"message": "Hello!"}),
        ("reaction", "PUT", "/messages/1/reactions/up", {}),
        ("deleted", "DELETE", "/messages/1", {}),
        ("state", "POST", "/state", {"set": {"turn": 1}, "message": {"message": "Your turn"}}),
        ("trimmed", "PATCH", "", {"retention": {"max_messages": 1}}),
    ]:
        call(method, channel + path, **body)
        pull_until(kind)
    for subscription in call("GET", f"{server}/subscriptions"):
        fitting(subscription, "SubscriptionWithLag")
    pull_until("gap", "stalled")
    call("DELETE", channel)
    pull_until("channel_deleted")
    assert seen == set(SCHEMAS["SubscriptionEventType"]["enum"])


def test_a_pushed_request_fits(server, receiver):
    fitting(call("PUT", f"{server}/subscriptions/pushed", endpoint="receiver"), "Subscription")
    call("POST", f"{server}/channels", name="general")
    headers, body = receiver.requests.get(timeout=WAIT_S_MAX)
    assert misfits(body, PUSH["requestBody"]["content"][headers["Content-Type"]]["schema"]) == []
    assert [it["name"] for it in PUSH["parameters"] if it["name"] not in headers] == []


def test_a_failing_batch_fits(server):
    subscription = f"{server}/subscriptions/failing"
    call("PUT", subscription)
    call("POST", f"{server}/channels", name="general")
    deadline = time.monotonic() + WAIT_S_MAX
    while "failing" not in fitting(call("GET", subscription), "SubscriptionWithLag"):
        assert time.monotonic() < deadline
        for batch in call("POST", f"{subscription}/pull", wait_ms=1000)["batches"]:
            call("POST", f"{subscription}/nack", receipts=[batch["receipt"]], delay_ms=0)
