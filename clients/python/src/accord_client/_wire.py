"""Opens a WebSocket, and turns its failures into errors of this package."""

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from websockets import ConnectionClosed, InvalidStatus, Subprotocol, WebSocketException
from websockets.asyncio import client

from ._errors import UnavailableError, from_close, from_response
from ._http import ANSWER_S_MAX, Http
from ._tokens import authorization

# A dead node does not answer the closing handshake.
_CLOSE_S_MAX = 1.0
# Far above a message of the default limit, for clusters that have raised it.
_FRAME_BYTES_MAX = 16 << 20

# At the level DEBUG, websockets would log the token.
_wire_log = logging.getLogger("accord_client.wire")
_wire_log.setLevel(logging.WARNING)


class _ConnectWithoutRedirects(client.connect):
    """Some versions of websockets would pass the token on to the address in a redirect."""

    def process_redirect(self, exc: Exception) -> Exception:
        return exc


@asynccontextmanager
async def connect(
    http: Http, url: str, path: str, token: str | None
) -> AsyncIterator[client.ClientConnection]:
    try:
        socket = await _ConnectWithoutRedirects(
            f"ws{url.removeprefix('http')}{path}",
            subprotocols=[Subprotocol("accord.v1")],
            additional_headers=authorization(token),
            ssl=http.tls if url.startswith("https") else None,
            open_timeout=ANSWER_S_MAX,
            close_timeout=_CLOSE_S_MAX,
            max_size=_FRAME_BYTES_MAX,
            logger=_wire_log,
        )
        try:
            yield socket
        finally:
            await socket.close()
    except InvalidStatus as error:
        response = error.response
        retry_after = response.headers.get("Retry-After")
        raise from_response(response.status_code, bytes(response.body), retry_after) from error
    except (WebSocketException, OSError, EOFError) as error:
        if isinstance(error, ConnectionClosed) and error.rcvd:
            raise from_close(error.rcvd.code, error.rcvd.reason) from error
        raise UnavailableError(f"the socket failed: {error}") from error
