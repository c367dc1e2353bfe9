"""Opens a WebSocket, and turns its failures into errors of this package."""

import asyncio
import logging
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import cast

from websockets import ConnectionClosed, InvalidStatus, Subprotocol, WebSocketException
from websockets.asyncio import client

from ._errors import UnavailableError, from_close, from_response, from_transport
from ._http import ANSWER_S_MAX, Http
from ._json import Json, loads
from ._tokens import authorization

# A dead node does not answer the closing handshake.
_CLOSE_S_MAX = 1.0
# A snapshot has about 9 MiB, or up to 40 MiB if every character of its keys is escaped.
_FRAME_BYTES_MAX = 64 << 20
_QUEUED_FRAMES_MAX = 16

# At the level DEBUG, websockets would log the token.
_wire_log = logging.getLogger("accord_client.wire")
_wire_log.setLevel(logging.WARNING)


class Wire(client.ClientConnection):
    """Records when bytes last arrived. A large frame can delay a pong, but shows the node is up."""

    received_at = 0.0
    received_bytes = 0

    def data_received(self, data: bytes) -> None:
        self.received_at = time.monotonic()
        self.received_bytes += len(data)
        super().data_received(data)


class _ConnectWithoutRedirects(client.connect):
    """Some versions of websockets would pass the token on to the address in a redirect."""

    def process_redirect(self, exc: Exception) -> Exception:
        return exc


@asynccontextmanager
async def connect(
    http: Http, url: str, path: str, token: str | None, frames_max: int = _QUEUED_FRAMES_MAX
) -> AsyncIterator[Wire]:
    try:
        socket = await _ConnectWithoutRedirects(
            f"ws{url.removeprefix('http')}{path}",
            subprotocols=[Subprotocol("accord.v1")],
            additional_headers=authorization(token),
            ssl=http.tls if url.startswith("https") else None,
            open_timeout=ANSWER_S_MAX,
            close_timeout=_CLOSE_S_MAX,
            max_size=_FRAME_BYTES_MAX,
            max_queue=frames_max,
            # Each user of a socket detects a silent node by itself.
            ping_interval=None,
            create_connection=Wire,
            logger=_wire_log,
        )
        try:
            yield cast(Wire, socket)
        finally:
            await socket.close()
    except InvalidStatus as error:
        response = error.response
        retry_after = response.headers.get("Retry-After")
        raise from_response(response.status_code, bytes(response.body), retry_after) from error
    except (WebSocketException, OSError, EOFError) as error:
        if isinstance(error, ConnectionClosed) and error.rcvd:
            raise from_close(error.rcvd.code, error.rcvd.reason) from error
        raise from_transport(error, f"the socket failed: {error}") from error


async def receive(socket: Wire, *types: str) -> Json:
    """Returns the next frame of one of these types."""
    try:
        async with asyncio.timeout(ANSWER_S_MAX):
            while True:
                frame: Json = loads(await socket.recv())
                if frame["type"] in types:
                    return frame
    except TimeoutError:
        raise UnavailableError("the node did not answer in time") from None
