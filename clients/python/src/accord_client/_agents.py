"""Agents, their jobs and their replies, as immutable values."""

from dataclasses import dataclass, field
from typing import Any, Literal, TypeAlias

from ._json import Json, Model

Trigger: TypeAlias = Literal["command", "reply", "direct"]
ReplyMode: TypeAlias = Literal["stream", "message"]
JobState: TypeAlias = Literal["pending", "running", "waiting", "done", "failed", "cancelled"]


@dataclass(frozen=True, slots=True)
class AgentInfo(Model):
    """An agent. A list omits `provider` and the fields after it. `shared` marks a provider."""

    name: str
    kind: str
    description: str = ""
    commands: tuple[str, ...] = ()
    scope: Literal["cluster", "server"] = "cluster"
    reply: ReplyMode = "message"
    triggers: tuple[Trigger, ...] = ("command",)
    shared: bool = False
    provider: str | None = None
    system_prompt: str | None = None
    state: bool = False
    callers: tuple[str, ...] | None = None
    calls_per_user_per_day: int | None = None
    attempts_max: int | None = None
    backoff_max_ms: int | None = None
    serial: bool = False
    parts: bool = False

    @staticmethod
    def _parse_field(name: str, value: Any) -> Any:
        return tuple(value) if isinstance(value, list) else value


@dataclass(frozen=True, slots=True)
class TokenUsage(Model):
    input_tokens: int = 0
    output_tokens: int = 0


@dataclass(frozen=True, slots=True)
class Question(Model):
    """The message with which a job asks. A reply to `id` answers it."""

    id: str
    seq: int


@dataclass(frozen=True, slots=True)
class JobInfo(Model):
    """An entry of a channel's job list. `id`, `seq`, `username` and `message` are the command's.

    A job that is `waiting` without `waits_for` is between two attempts.
    """

    id: str
    seq: int
    agent: str
    username: str
    message: str
    state: JobState
    attempt: int
    attempts_max: int
    created_at: int
    next_attempt_at: int | None = None
    lease_expires_at: int | None = None
    waits_for: Literal["reply", "time"] | None = None
    question: Question | None = None
    reply_seq: int | None = None
    last_error: str | None = None
    usage: TokenUsage | None = None
    # Only callers with the right `work` or `manage` get it.
    last_error_detail: str | None = None

    @staticmethod
    def _parse_field(name: str, value: Any) -> Any:
        if name == "question" and value:
            return Question.from_json(value)
        return TokenUsage.from_json(value) if name == "usage" and value else value


@dataclass(frozen=True, slots=True)
class Reply:
    """A handler's result. `message` replaces the streamed text.

    `state` is a transaction with `if`, `set`, `add` and `delete`, which commits with the reply.
    """

    message: str | None = None
    data: Json | None = field(default=None, hash=False)
    state: Json | None = field(default=None, hash=False)
    usage: TokenUsage | None = None


Result: TypeAlias = str | Reply | None
