"""Finds the questions that version 0.4 has posted, because its checkpoints have only replies."""

from ._errors import AccordError
from ._history import History
from ._http import Http, path_segment
from ._json import Json, without_none
from ._models import Message
from ._waits import Wait, identify

_PAGES_MAX = 500
# The worker may lack the right `read`. Any other error fails the attempt, so the next one reads.
_UNREADABLE_STATUSES = (401, 403, 404, 410)


async def find_posted_questions(http: Http, request: Json, waits: list[Wait]) -> None:
    """Sets the `posted` of the waits, if any of them has no identity."""
    if all(it.id for it in waits):
        return
    question = request.get("question")
    if not (question and all(it.id for it in waits[:-1])):
        await _search(http, request, waits)
    if question:
        _assign(waits[-1:], [Message.from_json(question)])


async def _search(http: Http, request: Json, waits: list[Wait]) -> None:
    posts, is_whole = await _read_questions(http, request, (waits[-1].answer or {}).get("seq"))
    start = 0
    unanswered: list[Wait] = []
    for wait in waits:
        if not (reply := wait.answer):
            unanswered.append(wait)
            continue
        between = [it for it in posts if start < it.seq < reply["seq"]]
        named = [
            it for it in between if it.id == reply.get("reply_to") or it.seq == reply.get("thread")
        ]
        if not named and is_whole and not reply.get("reply_to"):
            # In a direct conversation, a reply need not name its question.
            named = between
        _assign([wait], named)
        _assign(unanswered, [it for it in between if is_whole and it not in named])
        start, unanswered = reply["seq"], []
    _assign(unanswered, [it for it in posts if is_whole and it.seq > start])


def _assign(waits: list[Wait], questions: list[Message]) -> None:
    # An old question does not name its job, so with too many, any of them may belong to another.
    if len(questions) > len(waits):
        return
    for wait in waits:
        wait.posted = tuple(
            identify(None, without_none(message=it.message, data=it.data))
            for it in questions
            if not (it.deleted or it.edited_at)
        )


async def _read_questions(
    http: Http, request: Json, before: int | None
) -> tuple[list[Message], bool]:
    """Returns the agent's questions since the command, and whether all could be read."""
    server, channel = (path_segment("an id", request[it]) for it in ("server", "channel"))
    history = History(http, server, channel, None)
    agent, start = request["agent"], request["command"]["seq"]
    posts: list[Message] = []
    try:
        for _ in range(_PAGES_MAX):
            messages = (await history.read(before=before)).messages
            if not messages:
                break
            posts += [
                it for it in messages if it.seq > start and it.agent == agent and not it.reply_to
            ]
            posts = [it for it in posts if it.job in (None, request["job"])]
            if (before := messages[0].seq) <= start + 1:
                return posts, True
    except AccordError as error:
        if error.status not in _UNREADABLE_STATUSES:
            raise
    return posts, False
