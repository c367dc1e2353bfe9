"""The replay of handlers, against an in-memory node."""

import asyncio
import json
import random
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import pytest
from fake_node import ANSWER_BYTES_MAX, NOW_S, FakeNode, message, simulate

from accord_client import RetryLater
from accord_client._failures import rebuild_exception, save_exception
from accord_client._run import run_job


@pytest.fixture(params=[11, 12])
def node(request):
    return FakeNode(request.param)


def decline():
    raise ConnectionError("declined")


def tool_part(state):
    return {"id": "tool", "type": "tool-refund", "state": state}


class RandomJob:
    """A random handler, whose timing, failures, stops and crashes differ in each run."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.node = FakeNode(self.random.choice([11, 12]))
        self.node.latency = lambda: self.random.uniform(0, 0.02)
        # Each fault may lose a held run, and a job allows only a few such losses.
        self.varies = seed % 4 == 0
        self.faults_left = 1 if self.varies else 8
        self.plan = self.sequence("", depth=2)
        self.winners = {}
        self.violations, self.asked, self.begun = [], set(), set()

    def sequence(self, path, depth):
        kinds = ["step", "caught", "timeout", "text", "data", "key", "sleep", *["fork"] * depth]
        kinds += ["race", "reported", "equal", *["varying"] * 3 * self.varies]
        plan = []
        for index in range(self.random.randint(1, 3)):
            kind, name = self.random.choice(kinds), f"{path}/{index}"
            branches = [self.sequence(name + it, depth - 1) for it in "abc" if kind == "fork"]
            plan.append((kind, name, branches))
        return plan

    def has_fault(self):
        has_fault = self.faults_left > 0 and self.random.random() < 0.3
        self.faults_left -= has_fault
        return has_fault

    def expect(self, condition, violation):
        if not condition:
            self.violations.append(violation)

    async def step(self, job, name):
        async def effect():
            self.expect(not self.node.has_saved(name), f"{name} ran again")
            self.expect(f"{name} fallback" not in self.begun, f"{name} changed its path")
            self.begun.add(name)
            await asyncio.sleep(self.random.uniform(0, 0.5))
            return decline() if self.has_fault() else name

        self.expect(await job.step(name, effect) == name, f"{name} got another result")

    async def ask(self, job, name, text, **options):
        self.asked.add(name)
        reply = await job.ask(text, **options)
        self.expect(reply.data == options.get("data"), f"{name} got the reply to {reply.data}")
        self.expect(reply.message == text or "key" in options, f"{name} got {reply.message}")

    async def ask_equal(self, job, name):
        """Asks two equal questions, in a random order."""
        turn = asyncio.Lock()

        async def tool(side):
            await asyncio.sleep(self.random.uniform(0, 1))
            async with turn:
                self.asked.add(name + side)
                if job._lease.is_held:
                    self.node.askers[name] = side
                reply = await job.ask(name)
                self.expect(reply.id == side, f"{name} swapped its replies")

        await asyncio.gather(tool("left"), tool("right"))

    async def race(self, job, name):
        async def run(side):
            await job.step(name + side, lambda: asyncio.sleep(self.random.uniform(0.1, 1)))
            order.append(side)

        order = []
        await asyncio.gather(run("left"), run("right"))
        self.expect(self.winners.setdefault(name, order) == order, f"{name} has another winner")

    async def follow(self, job, plan):
        for kind, name, branches in plan:
            await asyncio.sleep(self.random.choice([0, 0, 0.01, 0.3]))
            match kind:
                case "step":
                    await self.step(job, name)
                case "caught" | "timeout":
                    try:
                        async with asyncio.timeout(0.25 if kind == "timeout" else None):
                            await self.step(job, name)
                    except (ConnectionError, TimeoutError):
                        await self.step(job, f"{name} fallback")
                case "sleep":
                    await job.sleep(1)
                case "fork":
                    await asyncio.gather(*(self.follow(job, it) for it in branches))
                case "reported":
                    try:
                        await self.step(job, name)
                    except ConnectionError as error:
                        await self.step(job, f"{name} report")
                        raise RetryLater(1) from error
                case "race":
                    await self.race(job, name)
                case "equal":
                    await self.ask_equal(job, name)
                case "text":
                    await self.ask(job, name, name)
                case "data":
                    await self.ask(job, name, "Sure?", data={"name": name})
                case "key":
                    await self.ask(job, name, f"{self.node.claims}?", data={"name": name}, key=name)
                case "varying":
                    await self.ask(job, name, name, data={"run": self.node.claims})

    async def handler(self, job):
        await job.stream("begin ")
        await job.step("tool", lambda: job.part(tool_part("called")))
        await self.follow(job, self.plan)
        await job.part(tool_part("done"))
        await job.stream("end")

    async def finish(self):
        node, worker = self.node, self.node.start_worker(self.handler, drain=0)
        while not node.has_ended:
            await asyncio.sleep(self.random.uniform(0, 2))
            if self.has_fault():
                if self.random.random() < 0.5:
                    node.lease = None  # A crash: nothing more reaches the node.
                await worker._exit()
                if self.random.random() < 0.2:
                    self.plan = [("text", f"deploy {self.faults_left}", []), *self.plan]
                worker = node.start_worker(self.handler, drain=0)
        await worker._exit()

    def check(self):
        node = self.node
        simulate(self.finish())
        assert (self.violations, node.state, node.text) == ([], "complete", "begin end")
        assert node.parts == ({"tool": (6, tool_part("done"))} if node.level == 12 else {})
        assert len(node.questions) == len(self.asked) or self.varies or node.askers


@pytest.mark.parametrize("seed", range(60))
def test_random_handlers_get_their_own_replies_repeat_no_step_and_end(seed):
    RandomJob(seed).check()


def test_equal_questions_that_are_open_together_are_refused_before_asking(node):
    async def handler(job):
        async def tool(name, seconds):
            await job.step(name, lambda: asyncio.sleep(seconds))
            with suppress(Exception):
                await job.ask("Sure?")

        await asyncio.gather(tool("slow", 2), tool("fast", 1))

    node.finish(handler)
    assert node.questions == []
    assert "its own key" in node.bodies("fail")[0]["error"]


@pytest.mark.parametrize("wrap", [str, lambda it: SimpleNamespace(arguments={"action": it})])
def test_equal_questions_that_change_their_order_keep_their_replies(node, wrap):
    replies = set()

    async def handler(job):
        async def tool(call, run):
            name = "mail" if call == wrap("mail") else "delete"
            await asyncio.sleep(0 if (name == "mail") == (run == 1) else 2)
            replies.add((name, (await job.ask("Sure?")).id))

        node.askers["Sure?"] = "delete" if node.questions else "mail"
        await asyncio.gather(*(tool(wrap(it), node.claims) for it in ("delete", "mail")))

    node.finish(handler)
    assert replies == {("mail", "mail"), ("delete", "delete")}
    assert (node.state, len(node.questions)) == ("complete", 2)


@pytest.mark.parametrize(("actions", "seconds"), [("ab", 60), ((1, 2), 0.05)])
def test_a_reply_waits_for_an_asker_whose_task_has_not_started(node, actions, seconds):
    replies = set()

    async def handler(job):
        async def tool(action):
            node.askers["Sure?"] = actions[len(node.questions) > 0]
            replies.add((action, (await job.ask("Sure?")).id))

        first, second = actions[:: 1 if node.claims == 1 else -1]
        task = asyncio.create_task(tool(first))
        await asyncio.wait([task], timeout=seconds if node.claims > 1 else None)
        await asyncio.gather(task, tool(second))

    node.finish(handler)
    assert (node.state, replies) == ("complete", {(it, it) for it in actions})


def test_different_questions_are_asked_once_although_their_tasks_swap_arguments(node):
    async def handler(job):
        async def tool(name, seconds):
            await asyncio.sleep(seconds)
            await job.ask(name)

        await asyncio.gather(tool("a", node.claims % 2), tool("b", 1 - node.claims % 2))

    node.finish(handler)
    assert (node.state, node.questions) == ("complete", ["b", "a"])


def test_a_question_can_be_repeated_in_sequence(node):
    async def handler(job):
        for _ in range(2):
            await job.ask("More?")
            await asyncio.create_task(job.ask("More?"))

    node.finish(handler)
    assert (node.state, node.questions) == ("complete", ["More?"] * 4)


@pytest.mark.parametrize(("level", "workers"), [(11, 1), (12, 1), (12, 3)])
def test_a_changed_question_is_asked_again_and_its_run_gets_the_reply(level, workers):
    async def handler(job):
        for name in "ab":
            await job.stream(name)
            text = f"Pay {node.claims}?"
            await job.stream("=" if (await job.ask(text)).message == text else "!")
            await job.sleep(1)

    node = FakeNode(level)
    node.latency = partial(random.Random(0).uniform, 0, 0.02)
    node.serve(handler, workers)
    assert (node.state, node.text, len(node.questions)) == ("complete", "a=b=", 3)
    # Version 0.4 would give the unused reply to the next question.
    assert node.checkpoint["answers"][0]["message"] == node.questions[1]


def test_a_changing_question_ends_the_job_if_no_run_can_be_held_until_its_reply(node):
    node.reply_s = 1000
    node.serve(lambda job: job.ask(f"Run {node.claims}?"))
    assert "key=" in node.bodies("fail")[0]["error"]


def test_a_held_run_does_not_continue_after_an_edit(node):
    async def handler(job):
        if node.questions:
            node.command, node.command_revision = "edited", 1
        await job.ask(f"Run {node.claims}?")

    node.serve(handler)
    assert (node.state, len(node.questions)) == ("failed", 2)
    assert node.bodies("fail")[0].get("reason") == ("edited" if node.level == 12 else None)


@pytest.mark.parametrize("questions", ["ab", "ba", "a", ""])
def test_a_deploy_that_changes_the_questions_leaves_the_whole_text(node, questions):
    async def handler(job, questions):
        await job.stream("<")
        for question in questions:
            await job.stream((await job.ask(question)).message)
        await job.stream(">")

    node.run(lambda job: handler(job, "b"))
    node.finish(lambda job: handler(job, questions))
    assert (node.text, node.questions.count("b")) == (f"<{questions}>", 1)


def begin_with_version_0_4(node, questions, times_out=False):
    answers = []
    for text in questions:
        seq = len(node.messages) + 2
        node.messages.append(message(text) | {"seq": seq, "agent": "id", "id": text})
        node.messages.append(
            node.messages[-1] | {"seq": seq + 1, "id": "answer", "reply_to": "job"}
        )
        node.messages.append(message(text) | {"seq": seq + 2})
        answers.append(None if times_out else node.messages[-1])
    node.input = answers.pop()
    node.checkpoint = {"version": 1, "steps": {"saved": {"value": 1}}, "answers": answers}
    node.checkpoint |= {"wait_attempt": 1, "waiting": "reply"}


@pytest.mark.parametrize("times_out", [False, True])
@pytest.mark.parametrize("change", [None, "added", "data", "edited_at", "deleted", "forbidden"])
def test_a_wait_from_version_0_4_counts_only_for_the_posted_question(node, change, times_out):
    questions = "cab" if change == "added" else "ab"

    async def handler(job):
        for question in questions:
            await job.ask(question)

    begin_with_version_0_4(node, "ab", times_out)
    if change == "forbidden":
        node.messages = None
    elif change in ("data", "edited_at", "deleted"):
        node.messages[0][change] = {"amount": 20} if change == "data" else 1
    node.finish(handler)
    assert (node.state, "".join(node.questions)) == ("complete", questions if change else "")


@pytest.mark.parametrize("link", [{}, {"reply_to": "a"}, {"thread": 2}])
@pytest.mark.parametrize("question", "ab")
def test_a_reply_from_version_0_4_is_not_matched_to_another_jobs_question(node, link, question):
    async def handler(job):
        await job.ask(question)

    begin_with_version_0_4(node, "a")
    node.messages[1] |= {"message": "b", "reply_to": None}
    node.input |= link
    node.finish(handler)
    assert node.questions == ([] if link and question == "a" else [question])


@pytest.mark.parametrize("is_parallel", [False, True])
def test_a_reply_from_version_0_4_is_used_only_if_its_position_is_certain(node, is_parallel):
    async def handler(job):
        await job.step("saved", decline)
        asks = (job.ask(it) for it in "ab")
        replies = await asyncio.gather(*asks) if is_parallel else [await it for it in asks]
        return "".join(it.message for it in replies)

    begin_with_version_0_4(node, "b" if is_parallel else "a")
    node.finish(handler)
    assert (node.text, len(node.questions)) == ("ab", 2 if is_parallel else 1)


@pytest.mark.parametrize("times_out", [False, True])
@pytest.mark.parametrize("question", "ab")
def test_the_claim_verifies_a_wait_from_version_0_4_without_a_read(question, times_out):
    node = FakeNode()
    begin_with_version_0_4(node, "a", times_out)
    node.question, node.messages = node.messages[0], None
    node.run(lambda job: job.ask(question))
    assert node.questions == ([] if question == "a" else ["b"])


class StatusError(Exception):
    def __init__(self, *, status):
        self.status, self._response = status, SimpleNamespace(text="busy")

    def __str__(self):
        return self._response.text


@pytest.mark.parametrize(
    "error",
    [
        KeyError("a"),
        OSError(2, "gone", "file"),
        json.JSONDecodeError("bad", "{", 1),
        StatusError(status=429),
        ExceptionGroup("all", [ValueError(1)]),
    ],
)
def test_a_replayed_exception_has_its_class_text_and_attributes(error):
    rebuilt = rebuild_exception(save_exception(error))
    assert isinstance(rebuilt, type(error))
    assert str(rebuilt) == str(error)
    for name in ("errno", "pos", "status"):
        assert getattr(rebuilt, name, None) == getattr(error, name, None)


def test_a_failure_that_ends_the_handler_runs_again_even_if_it_was_saved(node):
    async def handler(job):
        try:
            return await job.step("call", decline if job.attempt == 1 else lambda: "done")
        except ConnectionError as error:
            await job.step("report", int)
            raise RetryLater(90) from error

    node.finish(handler)
    assert (node.text, node.attempts) == ("done", 2)
    assert node.bodies("fail")[0].get("retry_after_ms") == (90_000 if node.level == 12 else None)


@pytest.mark.parametrize("fault", ["crash", "own", "chained", ValueError, RetryLater])
def test_a_step_does_not_run_again_once_its_fallback_has_begun(node, fault):
    cards = []

    async def handler(job):
        def invoice(cause):
            if job.attempt == 1 and fault == "crash":
                node.lease = None
            elif job.attempt == 1 and fault in ("own", "chained"):
                raise ValueError from (cause if fault == "chained" else None)

        try:
            await job.step("card", lambda: cards.append(job.attempt) or decline())
        except ConnectionError as error:
            await job.step("invoice", partial(invoice, error))
            if job.attempt == 1:
                raise fault(1) from None

    node.finish(handler)
    assert (node.state, node.attempts, cards) == ("complete", 2, [1])


@pytest.mark.parametrize("is_parallel", [False, True])
def test_a_compensated_failure_that_is_raised_again_ends_the_job(node, is_parallel):
    async def handler(job):
        run = asyncio.create_task if is_parallel else lambda it: it
        try:
            await run(job.step("charge", decline if job.attempt == 1 else int))
        except ConnectionError:
            await run(job.step("cancel the order", int))
            raise

    node.finish(handler)
    assert (node.state, node.attempts) == ("failed", 1)
    assert node.level == 11 or "from the error of 'charge'" in node.bodies("fail")[0]["detail"]


def test_only_retry_later_with_a_cause_runs_a_reported_failure_again(node):
    async def handler(job):
        try:
            return await job.step("call", decline if job.attempt == 1 else lambda: "done")
        except ConnectionError as error:
            await job.step("report", int)
            if job.attempt == 3:
                raise RetryLater(1) from error
            raise (ValueError if job.attempt == 1 else RetryLater)(1)  # noqa: B904

    node.finish(handler)
    assert (node.text, node.attempts) == ("done", 4)
    assert node.level == 11 or "from the error of 'call'" in node.bodies("fail")[0]["detail"]


@pytest.mark.parametrize(("names", "error"), [("aaa", ValueError), ("abc", RetryLater)])
def test_a_loop_of_failed_tries_begins_again_in_the_next_attempt(node, names, error):
    async def handler(job):
        for name in names:
            with suppress(ConnectionError):
                return await job.step(name, decline if job.attempt == 1 else name.upper)
            await job.sleep(1)
        raise error(1)

    node.finish(handler)
    assert (node.text, node.attempts) == ("A", 2)


@pytest.mark.parametrize("fallback", ["cause", "pending", "question", "unreached"])
def test_retry_later_keeps_the_failure_before_a_fallback(node, fallback):
    def pending():
        raise RetryLater(1)

    async def handler(job):
        with suppress(ConnectionError):
            return await job.step("a", decline if job.attempt == 1 else lambda: "paid twice")
        if job.attempt == 3:
            return "paid once"
        try:
            await job.step("b", pending if fallback == "pending" else decline)
        except ConnectionError as error:
            if fallback == "cause":
                raise RetryLater(1) from error
        if job.attempt == 1:
            await (job.ask("By invoice?") if fallback == "question" else job.step("c", int))
        raise RetryLater(1)

    node.finish(handler)
    assert node.text == "paid once"


def test_a_failure_is_reported_although_another_step_hangs(node):
    node.run(lambda job: asyncio.gather(job.step("a", asyncio.Future), job.step("b", decline)))
    assert node.state == "fail"


@pytest.mark.parametrize("base", [dict, list, tuple, object])
def test_a_question_runs_no_code_of_its_tasks_arguments(node, base):
    class Lazy(base):
        __iter__ = items = __class__ = property(lambda _: decline())

    async def tool(job, argument):
        await job.ask("Sure?")

    node.run(lambda job: asyncio.create_task(tool(job, Lazy())))
    assert node.questions == ["Sure?"]


def test_a_step_that_lost_to_a_timer_loses_in_the_replay(node):
    async def handler(job):
        slow = asyncio.create_task(job.step("slow", lambda: asyncio.sleep(2)))
        done, _ = await asyncio.wait([slow], timeout=1)
        return (await job.ask("in time" if done else "late")).message

    node.finish(handler)
    assert (node.text, node.questions) == ("late", ["late"])


def test_a_caught_failure_of_a_streamed_iterable_is_replayed(node):
    def model():
        yield "half"
        decline()

    async def handler(job):
        try:
            await job.stream(model())
        except ConnectionError:
            await job.stream((await job.ask(" and the rest")).message)

    node.finish(handler)
    assert (node.text, node.claims) == ("half and the rest", 2)


def test_a_wrapped_failure_runs_again_if_only_a_sibling_has_continued(node):
    async def handler(job):
        async def call():
            try:
                await job.step("call", decline if job.attempt == 1 else int)
            except ConnectionError:
                raise ValueError from None

        await asyncio.gather(call(), job.step("sibling", int))

    node.finish(handler)
    assert (node.state, node.attempts) == ("complete", 2)


def test_version_0_4_sees_no_failure_and_its_result_replaces_one(node):
    async def handler(job):
        with suppress(ConnectionError):
            return await job.step("card", decline)
        return await job.sleep(1)

    node.run(handler)
    assert "card" not in node.steps | node.checkpoint["steps"]
    node.checkpoint["steps"]["card"] = {"value": "paid"}
    node.finish(handler)
    assert node.text == "paid"


@pytest.mark.parametrize("loses_lease", [False, True])
def test_a_failed_run_waits_for_its_other_steps_while_it_has_the_lease(node, loses_lease):
    tasks = []

    async def handler(job):
        async def slow():
            tasks.append(asyncio.current_task())
            await asyncio.sleep(60)
            if loses_lease:
                job._lease.lose("expired")
                await asyncio.Future()

        await asyncio.gather(job.step("slow", slow), job.step("card", decline))

    async def main():
        await run_job(node, node.claim(), handler, allow_edits=False)
        await asyncio.wait(tasks)

    simulate(main())
    assert tasks[0].cancelled() == loses_lease
    assert (node.has_saved("slow"), node.state == "fail") == (not loses_lease, not loses_lease)


@pytest.mark.parametrize("allow_edits", [False, True])
def test_an_edited_command_ends_the_job(node, allow_edits):
    async def handler(job):
        await job.ask("Sure?")
        return job.text

    node.run(handler)
    node.command, node.command_revision = "edited", 1
    node.run(handler, allow_edits)
    assert (node.state, node.text) == (("complete", "edited") if allow_edits else ("failed", ""))


def test_a_step_uploads_only_itself():
    async def handler(job):
        await asyncio.gather(*(job.step(name, int) for name in "abc"))

    node = FakeNode()
    node.run(handler)
    saves = [(*it["steps"], "checkpoint" in it) for it in node.bodies("heartbeat") if it]
    assert saves == [("a", True), ("b", False), ("c", False)]


def test_a_sleep_does_not_depend_on_the_local_clock(node):
    node.run(lambda job: job.sleep(3600))
    [body] = node.bodies("wait")
    assert 3_600_000 <= (body.get("for_ms") or body["until"] - NOW_S * 1000) < 3_900_000


@pytest.mark.parametrize("size", [ANSWER_BYTES_MAX, ANSWER_BYTES_MAX + 2])
@pytest.mark.parametrize("way", ["returned", "replacing", "streamed"])
@pytest.mark.parametrize("reply", ["stream", "message"])
def test_a_large_answer_is_whole_or_marked(node, reply, way, size):
    node, text = FakeNode(node.level, reply), "é" * (size // 2)

    async def handler(job):
        await job.stream({"returned": "", "replacing": "Working", "streamed": text[:600]}[way])
        await job.sleep(1)
        return await job.stream(text[600:]) if way == "streamed" else text

    node.finish(handler)
    fits = size <= node.answer_bytes_max and (node.level, way) != (11, "replacing")
    assert node.text == text if fits else node.text.lstrip("é") == " … (cut off)"
    assert ("truncated" in node.bodies("complete")[0]) == (not fits and node.level == 12)


def test_a_long_result_replaces_the_text_and_keeps_the_parts():
    async def handler(job):
        await job.stream("Working")
        await job.part(tool_part("done"))
        await job.sleep(1)
        return "x" * 3000

    node = FakeNode()
    node.finish(handler)
    assert (node.text, node.parts) == ("x" * 3000, {"tool": (0, tool_part("done"))})


@pytest.mark.parametrize("ids", ["aaa", "abc"])
def test_only_the_current_parts_count_toward_the_size_of_the_answer(ids):
    async def handler(job):
        for each in ids:
            await job.part(tool_part("x" * 2000) | {"id": each})
            await job.sleep(1)
        await job.stream("end")

    node = FakeNode()
    node.finish(handler)
    assert (node.text, len(node.parts)) == (("end", 1) if ids == "aaa" else (" … (cut off)", 2))


@pytest.mark.parametrize(
    ("reply", "part"),
    [("message", tool_part("")), ("stream", {"id": "a"}), ("stream", tool_part("x" * 70_000))],
)
def test_a_part_that_can_never_be_stored_fails_the_job(reply, part):
    node = FakeNode(reply=reply)
    node.run(lambda job: job.part(part))
    assert (node.state, node.bodies("append")) == ("failed", [])


def test_an_idle_worker_polls_rarely_and_stops_at_once():
    async def main():
        worker = node.start_worker(None)
        await asyncio.sleep(100)
        async with asyncio.timeout(0.1):
            await worker._exit()

    node = FakeNode()
    node.state = "complete"
    simulate(main())
    assert node.polls < 10


def test_a_stop_does_not_strand_a_claim_in_flight(node):
    async def main():
        node.latency = lambda: 1
        worker = node.start_worker(lambda job: asyncio.sleep(0))
        await asyncio.sleep(1.5)
        await worker._exit()

    simulate(main())
    assert node.actions == [("release" if node.level == 12 else "complete", {})]


def test_a_hung_handler_frees_its_slot_once_its_lease_is_lost(node):
    async def main():
        async def handler(job):
            if job.attempt > 1:
                return worker.stop()
            node.lease = None
            with suppress(asyncio.CancelledError):
                await job.stream("a")
                await asyncio.Future()
            return await asyncio.Future()

        worker = node.start_worker(handler)
        await worker.wait()

    simulate(main())
    assert (node.state, node.attempts) == ("complete", 2)
