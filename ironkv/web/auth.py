"""Access control of the HTTP port: which requests need a token."""

import hmac
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from ironkv.system.tls import is_loopback

if TYPE_CHECKING:
    from ironkv.config.settings import HttpSection
    from ironkv.web.node_api import NodeApi

PROBES: Final = frozenset({"/livez", "/readyz", "/leader"})
"""Probes, open to supervisors and load balancers. They reveal almost nothing."""
METRICS: Final = "/metrics"
"""Open too, as in etcd, because Prometheus would otherwise hold a token that runs every command."""
TABS: Final = ("/", "/queues", "/keys", "/indexes", "/commands", "/cluster", "/shell")
"""Addresses of the console's tabs. All of them serve the same static page."""
PAGE: Final = ("/console/",)
"""Prefix of the console's static files, which hold no data. The page fetches the data with the token."""
NEEDS_TOKEN: Final = (
    "this request needs the token from the setting http.token, in the header `Authorization: Bearer TOKEN`. "
    "start_cluster.sh and `ironkv cluster start` keep it in the file data/console.token\n"
)


def auth_middleware(settings: HttpSection, source: NodeApi) -> Middleware:
    """Return a middleware that decides who may use the HTTP port.

    The probes, the metrics and the console's static files are always open. If `http.token` is set, every
    other request needs that token. Without a token, the status is open to anybody. The console's data is then
    served only if the port listens on a loopback address, and only while Redis clients may do everything
    without a password. So HTTP never shows keys that the Redis port would refuse.
    """
    headers = [b"Bearer " + token.encode() for token in settings.tokens]
    exposed = not is_loopback(settings.bind)

    @web.middleware
    async def check(request: web.Request, handler: Handler) -> web.StreamResponse:
        path = request.path
        if path in PROBES or path == METRICS or path in TABS or path.startswith(PAGE):
            return await handler(request)
        if headers:
            given = request.headers.get("Authorization", "").encode("utf-8", "surrogateescape")
            if not any(hmac.compare_digest(given, each) for each in headers):
                if given:
                    source.note_wrong_token(client_address(request))
                raise web.HTTPUnauthorized(
                    text=NEEDS_TOKEN,
                    headers={"WWW-Authenticate": 'Bearer realm="ironkv"'},
                )
        elif path.startswith("/api/"):
            _reject_unauthenticated(request, exposed)
            _reject_unless_open(source)
            try:
                return await handler(request)
            finally:
                # A node that loads or catches up may not have known its password at the first check, and a
                # client can hold back the body of its request until the data is there. Without a token no
                # request changes anything, so it is enough to withhold the response, even if it is an error.
                _reject_unless_open(source)
        return await handler(request)

    return check


def client_address(request: web.Request) -> str:
    """Return the sender as the audit log shows it. A socket for `::` reports IPv4 senders in IPv6 form."""
    return f"console:{str(request.remote).removeprefix('::ffff:')}"


def _reject_unless_open(source: NodeApi) -> None:
    if not source.is_open():
        raise web.HTTPForbidden(
            text="the default user has a password or limited permissions, or this node does not know that "
            "user yet: set http.token to see data here\n"
        )


def _reject_unauthenticated(request: web.Request, exposed: bool) -> None:
    """Raise an HTTP error if a request without a token may come from another machine or web site.

    `exposed` says whether the HTTP port listens on an address other than loopback.
    """
    if exposed:
        raise web.HTTPForbidden(
            text="the console shows data only if http.token is set or http.bind is a loopback address\n"
        )
    host = request.url.host or ""
    # DNS rebinding: a site could let its own name point to 127.0.0.1, and its pages could read this server.
    if host != "localhost" and not _is_address(host):
        raise web.HTTPMisdirectedRequest(
            text="without http.token, the host in the URL must be an IP address or localhost\n"
        )


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
