"""Uses the installed Python client during an upgrade (jepsen-tests/README.md)."""

import asyncio
import os
import select
import sys

from accord_client import AsyncAccord

PAUSE_S = 0.05
RECEIVED_WITHIN_S = 30


def input_has_ended() -> bool:
    # Nothing is ever written to it, so it becomes readable only at its end.
    return bool(select.select([sys.stdin], [], [], 0)[0])


async def main() -> None:
    async with AsyncAccord(os.environ["ACCORD_URLS"], username="python") as accord:
        channel = await accord.channel(os.environ["ACCORD_SERVER"], os.environ["ACCORD_CHANNEL"])
        messages = channel.messages(after=0)
        sent = 0
        while not input_has_ended():
            sent += 1
            acknowledged = await channel.send(str(sent))
            received = await asyncio.wait_for(anext(messages), RECEIVED_WITHIN_S)
            assert acknowledged.seq == sent, acknowledged
            assert (received.seq, received.message) == (sent, str(sent)), received
            await asyncio.sleep(PAUSE_S)
    print(sent)


asyncio.run(main())
