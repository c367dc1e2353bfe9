"""Answers each message of a channel with a model, and streams the answer into the channel."""

import asyncio
import json
import logging
import os
from collections.abc import AsyncIterator

import httpx
from accord_client import AccordError, AsyncAccord, AsyncChannel, Message

NAME = "assistant"
NODES = os.getenv("ACCORD_URLS", ",".join(f"http://127.0.0.1:808{n}" for n in (1, 2, 3)))
BASE_URL, MODEL = os.environ["OPENAI_BASE_URL"], os.environ["OPENAI_MODEL"]
HEADERS = {"Authorization": f"Bearer {key}"} if (key := os.getenv("OPENAI_API_KEY")) else {}


async def tokens(response: httpx.Response) -> AsyncIterator[str]:
    rest = ""
    async for text in response.raise_for_status().aiter_text():
        *lines, rest = (rest + text).split("\n")  # aiter_lines() also splits inside JSON strings.
        for data in (line[5:].strip() for line in lines if line.startswith("data:")):
            if data == "[DONE]":
                return
            if error := (chunk := json.loads(data)).get("error"):
                raise ValueError(error)
            for choice in chunk.get("choices") or []:
                yield choice.get("delta", {}).get("content") or ""
                if choice.get("finish_reason"):
                    return
    raise ValueError("the model's answer was cut off")


async def answer(channel: AsyncChannel, model: httpx.AsyncClient, question: Message) -> None:
    history = await channel.history(before=question.seq + 1, limit=20)
    turns = [(NAME if m.username == NAME else "user", m.message) for m in history if m.message]
    messages = [{"role": role, "content": text} for role, text in turns]
    body = {"model": MODEL, "messages": messages, "stream": True}
    async with (
        channel.stream(reply_to=question.id) as stream,
        model.stream("POST", "chat/completions", json=body) as response,
    ):
        async for token in tokens(response):
            await stream.write(token)


async def main() -> None:
    model = httpx.AsyncClient(base_url=BASE_URL, headers=HEADERS, timeout=120)
    async with model, AsyncAccord(NODES, username=NAME) as accord:
        channel = await accord.channel("Sample assistant", "chat", create=True)
        async with channel.subscribe() as events:
            print("Ready", flush=True)
            async for event in events:
                if isinstance(event, Message) and event.username != NAME:
                    try:
                        await answer(channel, model, event)
                    except (AccordError, httpx.HTTPError, ValueError) as error:
                        logging.error("The answer to message %d failed: %r", event.seq, error)


asyncio.run(main())
