"""Builds a request that succeeds for each operation, and creates the resources that it names."""

import json
import re
import time
from contextlib import closing
from functools import cached_property
from http.client import HTTPConnection
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

import cluster
from bounds import Json
from description import DOCUMENT, OPERATIONS, resolve

Route = tuple[str, str]
# Servers and channels are slow to create, so only these operations get new ones after each success.
USED_UP = {
    # An extension can shorten the lease.
    "extendClusterBatches": ["channel", "receipt"],
    "extendServerBatches": ["channel", "receipt"],
    "deleteServer": ["server"],
    "deleteChannel": ["channel"],
    "postMessage": ["channel"],
    "pullClusterSubscription": ["channel"],
    "pullServerSubscription": ["channel"],
}
LEASE_MS = 3_600_000
CATCH_UP_S_MAX = 30
UPGRADE = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "A" * 22 + "==",
}


def inputs(route: Route) -> dict[str, Json]:
    """Returns the parameters and the body of an operation, by names such as `query.limit` and `body`."""
    operation = OPERATIONS[route]
    parameters = DOCUMENT["paths"][route[1]].get("parameters", []) + operation.get("parameters", [])
    found = {f"{it['in']}.{it['name']}": it for it in map(resolve, parameters)}
    if body := resolve(operation.get("requestBody", {})):
        found["body"] = body | body["content"]["application/json"]
    return found


def as_text(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value)


def send(url: str, route: Route, request: Json) -> Json:
    """Sends the inputs without normalizing them, and returns a sample for answers.py."""

    def part(prefix: str) -> dict[str, str]:
        return {
            key.removeprefix(prefix): as_text(it) for key, it in request.items() if key.startswith(prefix)
        }

    method, template = route
    path = template.format_map({name: quote(text, safe="") for name, text in part("path.").items()})
    headers = {"Authorization": f"Bearer {cluster.KEY}", "Content-Type": "application/json"} | part("header.")
    body = json.dumps(request["body"]) if "body" in request else None
    with closing(HTTPConnection(urlsplit(url).netloc, timeout=60)) as connection:
        connection.request(method, f"{path}?{urlencode(part('query.'))}", body, headers)
        response = connection.getresponse()
        is_endless = response.headers.get_content_type() == "text/event-stream"
        return {
            "method": method,
            "path": path,
            "status": response.status,
            "headers": [(name.lower(), value) for name, value in response.getheaders()],
            "body": "" if is_endless else response.read().decode(errors="replace"),
        }


class Target:
    """The resources of one operation. Each is created when it is first needed."""

    def __init__(self, url: str, route: Route, overrides: Json) -> None:
        self.url = url
        self.route = route
        self.overrides = overrides
        self.operation = OPERATIONS[route]
        self.created: list[str] = []

    @cached_property
    def request(self) -> Json:
        """The description's examples, with real ids."""
        request = {name: it["example"] for name, it in inputs(self.route).items() if "example" in it}
        for collection, name in re.findall(r"(\w+)/\{(\w+)\}", self.route[1]):
            request[f"path.{name}"] = self.member_of(collection) or request[f"path.{name}"]
        if "header.Accord-Lease" in inputs(self.route):
            request["header.Accord-Lease"] = self.job["lease"]
        if "101" in self.operation["responses"]:
            request |= {f"header.{name}": value for name, value in UPGRADE.items()}
        if "Membership" in self.operation["tags"]:
            request["query.dry_run"] = True
        if fields := self.prepare():
            request["body"] = request["body"] | fields
        return request | self.overrides

    def send(self, request: Json) -> Json:
        """Sends a request, and replaces the resources that it has used up."""
        method, template = self.route
        response = send(self.url, self.route, request)
        # The safety check refuses while a follower lags by a second, whatever the request timeout.
        deadline = time.monotonic() + CATCH_UP_S_MAX
        while template == "/stoppable" and response["status"] == 503 and time.monotonic() < deadline:
            time.sleep(0.1)
            response = send(self.url, self.route, request)
        if method != "GET" and response["status"] < 300 and not request.get("query.dry_run"):
            if method == "PUT" and ("{server}" not in template or template.endswith("{name}")):
                send(self.url, ("DELETE", response["path"]), {"query.username": "ada"})
            for name in ("request", "job", *USED_UP.get(self.operation["operationId"], [])):
                vars(self).pop(name, None)
        return response

    def close(self) -> None:
        for path in reversed(self.created):
            send(self.url, ("DELETE", path), {})

    def member_of(self, collection: str) -> Any:
        """Returns the path segment that follows `collection`, or None if the example will do."""
        match collection:
            case "servers":
                return self.server.rpartition("/")[2]
            case "channels":
                return self.channel.rpartition("/")[2]
            case "messages":
                return self.post(streaming=self.route[1].endswith(("/append", "/stop")))["seq"]
            case "scheduled":
                return self.post(deliver_at=int(time.time() + 86_400) * 1000)["id"]
            case "invites":
                return self.call("POST", f"{self.server}/invites")["id"]
            case "jobs":
                return self.job["job"]
            case "agents":
                return self.agent if "{server}" in self.route[1] else "cluster-worker"
            case "subscriptions" if self.route[0] != "PUT":
                return self.subscription.rpartition("/")[2]
            case "users":
                return "departed"
            case "nodes":
                return 3
        return None

    def prepare(self) -> Json:
        """Creates the state that the operation needs, and returns the fields that refer to it."""
        match self.operation["operationId"]:
            case "acceptInvite":
                return {"code": self.call("POST", f"{self.server}/invites")["code"]}
            case "addNode":
                return {name: f"127.0.0.1:{next(cluster.free_ports())}" for name in ("api", "peer")}
            case "getUserDeletion":
                self.call("DELETE", "/api/users/departed")
            case "connectChannel" | "streamEvents":
                self.post()
            case "markRead":
                return {"seq": self.post()["seq"]}
            # A long poll that finds something returns at once.
            case "claimClusterJob" | "claimServerJob":
                self.post(message=f"/{self.member_of('agents')} hello")
            case "pullClusterSubscription" | "pullServerSubscription":
                self.post()
            case name if name.endswith("Batches"):
                if name.startswith("skip"):
                    # A batch that is not failing can be skipped only as a repeat.
                    body = {"receipts": [self.receipt]}
                    send(self.url, ("POST", f"{self.subscription}/ack"), {"body": body})
                return {"receipts": [self.receipt]}
        return {}

    @cached_property
    def server(self) -> str:
        self.created.append(f"/api/servers/{self.call('POST', '/api/servers', name='Sample server')['id']}")
        return self.created[-1]

    @cached_property
    def channel(self) -> str:
        channels = f"{self.server}/channels"
        return f"{channels}/{self.call('POST', channels, name='general', members=['ada'])['id']}"

    @cached_property
    def agent(self) -> Any:
        return self.call("PUT", f"{self.server}/agents/research", kind="worker", reply="stream")["name"]

    @cached_property
    def job(self) -> Any:
        self.post(message=f"/{self.agent} hello")
        return self.call(
            "POST", f"{self.server}/agents/{self.agent}/claim", wait_ms=30_000, lease_ms=LEASE_MS
        )

    @cached_property
    def subscription(self) -> str:
        path = f"{self.server if '{server}' in self.route[1] else '/api'}/subscriptions/search"
        self.call("PUT", path, **{"from": "start"})
        self.created.append(path)
        return path

    @cached_property
    def receipt(self) -> Any:
        self.post()
        pulled = self.call("POST", f"{self.subscription}/pull", wait_ms=30_000, lease_ms=LEASE_MS)
        return pulled["batches"][0]["receipt"]

    def post(self, message: str = "Hello", **fields: Any) -> Any:
        return self.call("POST", f"{self.channel}/messages", username="ada", message=message, **fields)

    def call(self, method: str, path: str, **body: Any) -> Any:
        response = send(self.url, (method, path), {"body": body})
        assert response["status"] < 300, response
        return json.loads(response["body"])
