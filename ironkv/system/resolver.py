"""Resolver: looks up host names and connects to them, even while DNS is slow or down.

If the first of two name servers is silent, each lookup takes 5 s. If both are, each lookup fails after 20 s.
Neither case should stop a cluster whose machines can still reach each other. So a lookup does not count
against the timeout of a connection, and the resolver remembers the last addresses of each name:

    found = await resolver.resolve("node2.example", accepts_stale=True)  # waits only the first time
    link = await resolver.connect(found, 6380, make_link, timeout_s=5.0)

Each use of a name also starts a lookup in the background, at most once a second. So when a node moves, a
caller that keeps retrying finds it about a second after DNS has the new address.

An address is *stale* if no lookup has confirmed it in the last few seconds. It may belong to another server
by now. So a caller may only accept stale addresses if it verifies who answers, for example by the id of the
cluster. RFC 8767 describes the same idea for name servers.
"""

import _thread
import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable, Iterator
from functools import lru_cache
from ipaddress import ip_address
from math import inf
from typing import Final, NamedTuple

from ironkv.system import clock, tls
from ironkv.system.failures import LOOKUP, FailureLog

REFRESH_S: Final = 1.0
"""Minimum seconds between the end of a lookup and the next lookup of the same name."""
FRESH_S: Final = 3.0
"""Seconds after a successful lookup from which its addresses count as stale.

This is longer than `REFRESH_S` plus the time that callers wait between retries. So while DNS works, a retry
always finds fresh addresses.
"""
LOOKUP_MAX_S: Final = 120.0
"""Seconds after which a lookup counts as failed. The C library normally gives up much earlier."""
PREFETCH_S: Final = 300.0
"""Seconds between two lookups of a name that is only prefetched."""
PREFETCH_RETRY_S: Final = 10.0
"""The same interval for a name that has never had an address."""


class ResolvedHost(NamedTuple):
    """IP addresses of a host, in the order in which they should be tried."""

    host: str
    ips: tuple[str, ...]
    is_stale: bool = False
    """Whether no lookup has confirmed the addresses within `FRESH_S`."""


class Resolver:
    """Cache of the host names that one node or proxy connects to. It must be used in one event loop."""

    def __init__(self, failures: FailureLog | None = None) -> None:
        """Report each failed lookup to `failures`, also if a stale address hides it from the caller."""
        self._failures = failures
        self._names: dict[str, _HostName] = {}

    async def resolve(self, host: str, *, accepts_stale: bool) -> ResolvedHost:
        """Return the addresses of a host name or an IP address. Raises OSError if the lookup fails.

        With `accepts_stale`, this waits for DNS only if the name has never had an address.
        """
        if is_ip_address(host):
            return ResolvedHost(host, (host,))
        name = self._name(host)
        name.refresh()
        if not (name.is_fresh or (accepts_stale and name.ips)):
            await name.has_ended.wait()
            if name.failure:
                raise OSError(name.failure)
        return ResolvedHost(host, name.ips, is_stale=not name.is_fresh)

    def prefetch(self, host: str) -> None:
        """Look up a name in advance, so that its address is known even if DNS is down at its first use.

        Call this regularly. It starts a background lookup at most every `PREFETCH_S` seconds, or every
        `PREFETCH_RETRY_S` seconds while the name has no address.
        """
        if is_ip_address(host):
            return
        name = self._name(host)
        interval_s = PREFETCH_S if name.ips else PREFETCH_RETRY_S
        if clock.boot_s() - name.began_at >= interval_s:
            name.refresh()

    def _name(self, host: str) -> _HostName:
        if host not in self._names:
            self._names[host] = _HostName(host, self._failures)
        return self._names[host]

    async def connect[P: asyncio.Protocol](
        self,
        found: ResolvedHost,
        port: int,
        make_protocol: Callable[[str], P],
        *,
        timeout_s: float,
        context: ssl.SSLContext | None = None,
        server_name: str = "",
    ) -> P:
        """Try each address of `found` until one accepts, and return that connection's protocol object.

        `make_protocol` is called with the IP address of each attempt. With a TLS `context`, the handshake
        sends `server_name` as SNI, or else the host name. `timeout_s` covers all attempts, including the
        handshake. Raises OSError, which includes TimeoutError.

        The call also times out early if DNS now lists only other addresses for the host. A deleted machine
        usually drops packets instead of refusing them, so waiting would be in vain.
        """
        name = self._names.get(found.host)
        server_name = server_name or found.host
        async with asyncio.timeout(timeout_s) as deadline:
            with contextlib.nullcontext() if name is None else name.watching(found.ips, deadline):
                for ip in found.ips[:-1]:
                    try:
                        return await _connect(make_protocol(ip), ip, port, context, server_name)
                    except ssl.SSLError:
                        raise  # the host has answered, and the next address would only hide this reason
                    except OSError:
                        continue
                ip = found.ips[-1]
                return await _connect(make_protocol(ip), ip, port, context, server_name)


async def _connect[P: asyncio.Protocol](
    protocol: P, ip: str, port: int, context: ssl.SSLContext | None, server_name: str
) -> P:
    transport, _ = await asyncio.get_running_loop().create_connection(
        lambda: protocol, ip, port, ssl=context, server_hostname=server_name if context else None
    )
    tls.release_read_buffer(transport)
    return protocol


@lru_cache(maxsize=1024)
def is_ip_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


class _HostName:
    """Last addresses of one name, and its lookups, of which only one runs at a time."""

    def __init__(self, host: str, failures: FailureLog | None) -> None:
        self._host = host
        self._failures = failures
        self._loop = asyncio.get_running_loop()
        self.ips: tuple[str, ...] = ()
        """Result of the last successful lookup."""
        self.failure = ""
        """Why the last lookup has failed; empty if it has succeeded."""
        self.began_at = -inf
        """Time at which the last lookup began."""
        self.has_ended = asyncio.Event()
        """Event that is set when the last lookup has finished."""
        self._confirmed_at = -inf
        self._is_active = False
        """Whether a lookup is running, or has finished less than `REFRESH_S` ago."""
        self._attempts: dict[asyncio.Timeout, tuple[str, ...]] = {}
        """Addresses that each pending connection uses, by its deadline."""

    @property
    def is_fresh(self) -> bool:
        return not self.failure and clock.boot_s() - self._confirmed_at < FRESH_S

    @contextlib.contextmanager
    def watching(self, ips: tuple[str, ...], deadline: asyncio.Timeout) -> Iterator[None]:
        """Repeat the lookup during a block, and expire `deadline` if the name no longer has any of `ips`."""
        self._attempts[deadline] = ips
        try:
            yield
        finally:
            del self._attempts[deadline]

    def refresh(self) -> None:
        """Start a lookup in the background, unless one is running or has finished within `REFRESH_S`.

        Each lookup gets a thread of its own instead of using the event loop's thread pool. That pool runs
        only two lookups at a time, so a few slow names would delay all others. Also, a process cannot exit
        while the pool waits for DNS.
        """
        if self._is_active:
            return
        self._is_active = True
        self.began_at = clock.boot_s()
        self.has_ended = has_ended = asyncio.Event()
        self._timer = self._loop.call_later(LOOKUP_MAX_S, self._end, has_ended, (), "no answer")
        try:
            # `Thread.start` would block the event loop for good if the new thread gets no memory.
            _thread.start_new_thread(self._look_up, (has_ended,))
        except RuntimeError as error:
            self._end(has_ended, (), str(error))

    def _look_up(self, has_ended: asyncio.Event) -> None:
        """Ask the C library, and pass the result to the event loop. This runs in the lookup's thread."""
        ips: tuple[str, ...] = ()
        reason = ""
        try:
            results = socket.getaddrinfo(self._host, None, type=socket.SOCK_STREAM)
            ips = tuple(dict.fromkeys(str(address[0]) for *_, address in results))
        except (OSError, UnicodeError) as error:
            reason = str(getattr(error, "strerror", None) or error)
        with contextlib.suppress(RuntimeError):  # the event loop is closed
            self._loop.call_soon_threadsafe(self._end, has_ended, ips, reason)

    def _end(self, has_ended: asyncio.Event, ips: tuple[str, ...], reason: str) -> None:
        """Record the result of a lookup: its addresses, or the reason why it has none."""
        if has_ended.is_set():  # after `LOOKUP_MAX_S`
            return
        has_ended.set()
        self._timer.cancel()
        self._timer = self._loop.call_later(REFRESH_S, self._allow_next_lookup)
        if not ips:
            self.failure = f"cannot resolve {self._host}: {reason}"
            if self._failures is not None:
                self._failures.add(LOOKUP + self._host, self.failure)
            return
        if self._failures is not None:
            self._failures.clear(LOOKUP + self._host)
        self.ips = ips
        self.failure = ""
        self._confirmed_at = clock.boot_s()
        for deadline, tried in self._attempts.items():
            if set(tried).isdisjoint(ips) and not deadline.expired():
                deadline.reschedule(0)

    def _allow_next_lookup(self) -> None:
        self._is_active = False
        if self._attempts:
            self.refresh()
