"""One job on an in-memory node, and an event loop whose timers take no time."""

import asyncio
import json
import selectors
from email.utils import formatdate
from types import SimpleNamespace

import httpx

from accord_client import AccordError, LeaseLostError
from accord_client._json import dumps
from accord_client._retry import Nodes
from accord_client._run import run_job
from accord_client._worker import AsyncWorker

NOW_S = 1_000_000_000
MESSAGE_BYTES_MAX = 1000
ANSWER_BYTES_MAX = 5000
LEVEL_12_FIELDS = {"steps", "key", "for_ms", "detail", "retry_after_ms", "truncated"}
LEVEL_12_FIELDS |= {"part", "restart", "reason"}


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
        self.nodes, self.on_close = Nodes("http://fake", shuffle=False), set()
        self.tokens = SimpleNamespace(get=lambda: asyncio.sleep(0))
        self.level, self.reply = level, reply
        self.answer_bytes_max = ANSWER_BYTES_MAX if reply == "stream" else MESSAGE_BYTES_MAX
        self.command, self.command_revision = "go", 0
        self.checkpoint, self.steps, self.input = None, {}, None
        self.lease, self.claims, self.attempts = None, 0, 0
        self.state, self.text, self.parts = "fail", "", {}
        self.question, self.index, self.polls = None, 0, 0
        # True while the lease follows a wait and has not acted.
        self.can_decline = False
        # The time that the user takes to reply.
        self.reply_s, self.ready_at = 0, 0
        self.questions, self.actions = [], []
        # The id of the next reply to each text.
        self.askers = {}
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

    def start_worker(self, handler, drain=30):
        return AsyncWorker(self, "/claim", handler, 1, None, drain, allow_edits=False)

    def serve(self, handler, workers=1):
        async def main():
            started = [self.start_worker(handler) for _ in range(workers)]
            while not self.has_ended:
                await asyncio.sleep(1)
            await asyncio.gather(*(it._exit() for it in started))

        simulate(main())

    async def poll(self, body):
        self.polls += 1
        now = asyncio.get_running_loop().time
        is_peek, deadline = self.level >= 12 and "peek" in body, now() + body["wait_ms"] / 1000
        while self.lease or self.has_ended or (self.reply_s and now() < self.ready_at):
            if now() >= deadline:
                return {"ready": False} if is_peek else None
            await asyncio.sleep(max(0.1, self.reply_s / 10))
        return {"ready": True} if is_peek else self.claim()

    def claim(self):
        self.claims += 1
        assert self.claims < 200, "the job does not end"
        self.attempts += self.state not in ("wait", "release")
        self.can_decline, self.index = self.state == "wait", 0
        if self.state != "wait":
            self.text, self.parts = "", {}
        self.state, self.lease = "running", str(self.claims)
        claim = dict.fromkeys(("job", "agent", "server", "channel"), "id")
        claim |= {"attempt": self.attempts, "lease": self.lease, "lease_ms": 3_600_000}
        claim |= {"text": self.command, "command": message(self.command), "history": []}
        claim |= {"checkpoint": self.checkpoint, "input": self.input, "reply": self.reply}
        if self.level >= 12:
            claim |= {"steps": self.steps, "command_revision": self.command_revision}
            claim["question"] = self.question
            claim["message_bytes_max"] = MESSAGE_BYTES_MAX
            claim["answer_bytes_max"] = self.answer_bytes_max
        return json.loads(json.dumps(claim))

    async def attempt(self, method, url, content, headers, wait_s=0):
        await asyncio.sleep(self.latency())
        action, response = url.rpartition("/")[2], {}
        if action == "claim":
            response = await self.poll(json.loads(content))
        elif headers["Accord-Lease"] == self.lease:
            self.apply(action, json.loads(content))
        else:
            raise LeaseLostError("lost", 409)
        await asyncio.sleep(self.latency())
        if response is None:
            return httpx.Response(204)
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
        assert body.get("index", self.index) == self.index
        text, parts = ("", {}) if body.get("restart") else (self.text, dict(self.parts))
        text += body.get("text", "")
        if part := body.get("part"):
            parts[part["id"]] = parts.get(part["id"], [len(text)])[0], part
        size = len(text.encode()) + sum(len(dumps(it)) for _, it in parts.values())
        if (
            size > self.answer_bytes_max
            or len(body.get("message", "").encode()) > MESSAGE_BYTES_MAX
        ):
            raise AccordError("too large", 413)
        self.actions.append((action, body))
        self.parts, self.index = parts, self.index + (action == "append")
        self.text = body.get("message", text) if action == "complete" else text
        self.checkpoint = body.get("checkpoint", self.checkpoint)
        self.steps |= body.get("steps", {})
        if action == "wait":
            self.input, self.ready_at = None, asyncio.get_running_loop().time() + self.reply_s
            if "message" in body:
                self.questions.append(body["message"])
                self.input = message(body["message"]) | {"data": body.get("data")}
                self.input["id"] = self.askers.get(body["message"], "id")
            self.question = self.input
        if action == "release" and not body and self.can_decline:
            action = "wait"
        self.can_decline = False
        if action not in ("append", "heartbeat"):
            self.state, self.lease = action if body.get("retry", True) else "failed", None
