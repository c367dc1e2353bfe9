import json
import os
import queue
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import cluster

collect_ignore = [] if os.environ.get("ACCORD_SOAK_SEED") else ["test_schemathesis.py"]

ENDPOINT = """
[[endpoint]]
name = "receiver"
url = "http://127.0.0.1:{port}"
secret_file = "receiver.secret"
scopes = ["servers"]
"""


class Receiver(BaseHTTPRequestHandler):
    """Acknowledges each request, and queues its headers and its body."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.requests.put((self.headers, json.loads(body)))
        self.send_response(204)
        self.end_headers()


@pytest.fixture(scope="session")
def receiver():
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.requests = queue.Queue()
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="session")
def url(tmp_path_factory, receiver):
    """A node of a cluster that can push to the receiver. Schemathesis has a cluster of its own."""
    folder = tmp_path_factory.mktemp("cluster")
    secret = folder / "receiver.secret"
    secret.touch(mode=0o600)
    secret.write_text(cluster.KEY)
    with cluster.running(folder, ENDPOINT.format(port=receiver.server_port)) as url:
        yield url
