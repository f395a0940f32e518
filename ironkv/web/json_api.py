"""JSON requests and responses of the console. Bytes travel in base64, because keys and values are binary."""

from typing import Annotated, Final

import msgspec
from aiohttp import web

from ironkv.system.http_port import allow_body

BODY_MAX: Final = 4 << 20
"""Maximum bytes of a request: the old and the new version of a value of 1 MB, in base64."""

DatabaseIndex = Annotated[int, msgspec.Meta(ge=0, le=15)]


async def body_of[T](request: web.Request, kind: type[T]) -> T:
    """Return the body of a request as `kind`. Raises the HTTP errors 400, 413 and 415."""
    if request.content_type != "application/json":  # pages of other sites cannot send this type
        raise web.HTTPUnsupportedMediaType(text="the request must be JSON\n")
    allow_body(request, BODY_MAX)
    try:
        return msgspec.json.decode(await request.clone(client_max_size=BODY_MAX).read(), type=kind)
    except (ValueError, RecursionError) as error:
        raise web.HTTPBadRequest(text=f"invalid request: {error}\n") from None


def json_response(data: object) -> web.Response:
    """Return a response that no cache may keep."""
    body = bytearray()
    msgspec.json.Encoder().encode_into(data, body)  # `encode` crashes the process if memory runs out
    return web.Response(body=body, content_type="application/json", headers={"Cache-Control": "no-store"})
