"""One job on an in-memory node, and an event loop whose timers take no time."""

import asyncio
import json
import selectors
from email.utils import formatdate

import httpx

from accord_client import AccordError, LeaseLostError
from accord_client._retry import Nodes
from accord_client._run import run_job

NOW_S = 1_000_000_000
MESSAGE_BYTES_MAX = 1000
ANSWER_BYTES_MAX = 5000
LEVEL_12_FIELDS = {"steps", "key", "for_ms", "detail", "retry_after_ms", "truncated"}


class SimulatedLoop(asyncio.SelectorEventLoop):
    def __init__(self):
        self.now = 0.0

        class Selector(selectors.SelectSelector):
            def select(_, timeout=None):  # noqa: N805
                assert timeout is not None, "deadlock"
                assert self.now < 100_000, "the job does not end"
                self.now += timeout
                return []

        super().__init__(Selector())

    def time(self):
        return self.now


def simulate(coroutine):
    with asyncio.Runner(loop_factory=SimulatedLoop) as runner:
        return runner.run(coroutine)


def message(text):
    return {"id": "id", "seq": 1, "timestamp": 0, "username": "ada", "message": text}


class FakeNode:
    """Takes the place of a client's `Http`. Its user replies to a question by repeating it."""

    def __init__(self, level=12, reply="stream"):
        self.nodes, self.tokens, self.on_close = Nodes("http://fake", shuffle=False), None, set()
        self.level, self.reply = level, reply
        self.answer_bytes_max = ANSWER_BYTES_MAX if reply == "stream" else MESSAGE_BYTES_MAX
        self.command, self.command_revision = "go", 0
        self.checkpoint, self.steps, self.input = None, {}, None
        self.lease, self.claims, self.attempts = None, 0, 0
        self.state, self.text = "fail", ""
        self.questions, self.actions = [], []
        # The channel's messages, or None if the worker may not read them.
        self.messages = []
        self.latency = lambda: 0.001

    @property
    def has_ended(self):
        return self.state in ("complete", "failed")

    def bodies(self, action):
        return [body for name, body in self.actions if name == action]

    def has_saved(self, name):
        return "value" in (self.steps | (self.checkpoint or {}).get("steps", {})).get(name, {})

    def run(self, handler, allow_edits=False):
        simulate(run_job(self, self.claim(), handler, allow_edits=allow_edits))

    def finish(self, handler, **options):
        while not self.has_ended:
            self.run(handler, **options)

    def claim(self):
        self.claims += 1
        assert self.claims < 200, "the job does not end"
        self.attempts += self.state not in ("wait", "release")
        self.text = self.text if self.state == "wait" else ""
        self.state, self.lease = "running", str(self.claims)
        claim = dict.fromkeys(("job", "agent", "server", "channel"), "id")
        claim |= {"attempt": self.attempts, "lease": self.lease, "lease_ms": 3_600_000}
        claim |= {"text": self.command, "command": message(self.command), "history": []}
        claim |= {"checkpoint": self.checkpoint, "input": self.input, "reply": self.reply}
        if self.level >= 12:
            claim |= {"steps": self.steps, "command_revision": self.command_revision}
            claim["message_bytes_max"] = MESSAGE_BYTES_MAX
            claim["answer_bytes_max"] = self.answer_bytes_max
        return json.loads(json.dumps(claim))

    async def attempt(self, method, url, content, headers, wait_s=0):
        await asyncio.sleep(self.latency())
        action, response = url.rpartition("/")[2], {}
        if action == "claim":
            response = self.claim()
        elif headers["Accord-Lease"] == self.lease:
            self.apply(action, json.loads(content))
        else:
            raise LeaseLostError("lost", 409)
        await asyncio.sleep(self.latency())
        return httpx.Response(200, json=response, headers={"Date": formatdate(NOW_S, usegmt=True)})

    async def get(self, path):
        if self.messages is None:
            raise AccordError("forbidden", 403)
        before = float(httpx.URL(path).params.get("before", "inf"))
        return httpx.Response(200, json=[it for it in self.messages if it["seq"] < before][-2:])

    async def pause(self, seconds):
        await asyncio.sleep(seconds)

    def apply(self, action, body):
        assert self.level >= 12 or not (action == "release" or LEVEL_12_FIELDS & set(body))
        text = self.text + body.get("text", "")
        if (
            len(text.encode()) > self.answer_bytes_max
            or len(body.get("message", "").encode()) > MESSAGE_BYTES_MAX
        ):
            raise AccordError("too large", 413)
        self.actions.append((action, body))
        self.text = body.get("message", text) if action == "complete" else text
        self.checkpoint = body.get("checkpoint", self.checkpoint)
        self.steps |= body.get("steps", {})
        if action == "wait":
            self.input = None
            if "message" in body:
                self.questions.append(body["message"])
                self.input = message(body["message"]) | {"data": body.get("data")}
        if action not in ("append", "heartbeat"):
            self.state, self.lease = action if body.get("retry", True) else "failed", None
