"""Rate limits: the maximum commands and bytes per second for each client address and for each user.

Each address and each user has a token bucket for commands and for bytes. A bucket refills at the configured
rate, and holds at most the tokens of `burst_s` seconds. Requests are charged by the *chunk*, which is the
list of requests that one read from the socket has delivered. Requests for which no tokens are left do not
run. Each of them gets the error LIMITED, in its normal place among the replies. `spared_requests` has the
exceptions.

Updating the buckets for every chunk would be slow. So while a bucket is more than half full, a client gets a
small *advance* of tokens, from which its next chunks are paid. By default there are no limits, and nothing is
checked.

`ironkv proxy` sends some requests of its own on its clients' connections, for example to restore a connection
after a failover. If the client had to pay for those, a failover could push a well-behaved client over its
limit. So the proxy's own requests have separate buckets (`Allowance`).
"""

from collections.abc import Hashable
from enum import Enum
from itertools import takewhile
from typing import Final, NamedTuple

from ironkv.errors import CommandError
from ironkv.features.limits.spared_requests import SparedPace, spared_among
from ironkv.resp.parser import wire_size
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports
from ironkv.server.own_connection import OwnConnection
from ironkv.server.server import Fields, Server
from ironkv.server.states import State
from ironkv.state.commands.table import Args, RejectedName, meant_by
from ironkv.state.commands.traits import OwnTrait
from ironkv.system import clock

SETTINGS: Final = (
    "limits.rate_limit_address_commands",
    "limits.rate_limit_address_bytes",
    "limits.rate_limit_user_commands",
    "limits.rate_limit_user_bytes",
    "limits.rate_limit_burst",
)
"""Settings in the order of the fields of `Rates`."""
ADVANCE: Final = 12
"""An advance is a bucket's capacity shifted right by this many bits. So small buckets give no advance."""
UNBOUNDED: Final = 1 << 60
KNOWN_MAX: Final = 10_000
"""Maximum number of buckets. Full ones are dropped first, then the oldest."""
LIMITED: Final = "LIMITED too many requests from this client or user, try again later"

ALWAYS_ADMITTED: Final = OwnTrait("always_admitted")
"""Marks a local command that no rate limit rejects, because later requests would run in the wrong state."""


class Allowance(Enum):
    """Kind of requests with separate buckets, which fill at the usual rates."""

    PROXY = "proxy"
    """Requests that restore a connection, or open or resume a session."""
    QUEUED = "queued"
    """Commands of restored transactions. They are charged afterwards, as there may be more than a burst."""
    SPARED = "spared"
    """Requests that are above the limit, but must not be refused (`spared_requests`)."""


class Rates(NamedTuple):
    """Limits per second; 0 for no limit."""

    address_commands: int = 0
    """Commands per second for all connections of an address together."""
    address_bytes: int = 0
    user_commands: int = 0
    user_bytes: int = 0
    burst_s: int = 1
    """Capacity of a bucket, in seconds of the rate."""

    @property
    def any(self) -> bool:
        return any(self[:4])


class _TokenBucket:
    """Remaining commands and bytes of a rate."""

    __slots__ = ("at_s", "bytes", "commands")

    def __init__(self, commands: float, size: float, at_s: float) -> None:
        self.commands = commands
        self.bytes = size
        self.at_s = at_s


class Advance(State):
    """Tokens that a client has received in advance. They are discarded if it logs in as another user."""

    __slots__ = ("bytes", "commands", "user")
    survives_reset = True

    def __init__(self, user: bytes) -> None:
        self.user = user
        self.commands = self.bytes = 0


class RateLimits(Feature):
    """Buckets of all addresses and users on this node."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self.rates = Rates()
        self.limited = {"address": 0, "user": 0}
        """Number of rejected commands, by the kind of limit."""
        self.limited_bytes = 0
        self._buckets: dict[Hashable, _TokenBucket] = {}
        self._pace = SparedPace(server.clients, self._take_spared_token)
        server.live_settings.apply_and_watch(self._configure, *SETTINGS)

    @reports("stats")
    def _info(self) -> Fields:
        yield "ironkv_limited_commands", sum(self.limited.values())

    @property
    def known(self) -> int:
        """Number of addresses and users that have a bucket."""
        return len(self._buckets)

    def _configure(self) -> None:
        """Apply new rates. All buckets become full."""
        self.rates = Rates(*map(self.settings.value, SETTINGS))
        self._buckets.clear()
        for client in self.server.clients.all:
            client.leave(Advance)
        filters = self.server.loop.filters
        if self.admit in filters:
            filters.remove(self.admit)
        if self.rates.any:
            filters.append(self.admit)

    def admit(self, client: Client, requests: list[Args], size: int) -> list[Args]:
        """Return the requests, with errors in place of those that exceed a limit. This is a `Filter`."""
        if requests[0][0] == b"IRONKV" and _is_of_proxy(requests[0]):
            return self._admit_of_proxy(client, requests, size)
        advance = client.state(Advance)
        if advance is None or advance.user != client.user:
            advance = client.enter(Advance(client.user))
        if len(requests) <= advance.commands and size <= advance.bytes and client.authenticated:
            advance.commands -= len(requests)
            advance.bytes -= size
            return requests
        if isinstance(client, OwnConnection):  # a limit for applications must not stop the archive
            return requests
        rates = self.rates
        now_s = clock.boot_s()
        address = client.address.rpartition(":")[0]
        wanted = len(requests)
        within = allowed = self._take(
            ("address", address), rates.address_commands, rates.address_bytes, wanted, size, now_s
        )
        # An unauthenticated client must not use the default user's tokens.
        if allowed and client.authenticated:
            user = ("user", client.user)
            allowed = self._take(user, rates.user_commands, rates.user_bytes, allowed, size, now_s)
        if allowed == wanted:
            if client.authenticated:
                self._renew(advance, ("address", address), ("user", client.user))
            return requests
        spared = spared_among(client, requests) if client.authenticated else set()
        error = CommandError(LIMITED)
        admitted = requests[:allowed]
        for position, args in enumerate(requests[allowed:], allowed):
            if position in spared:
                admitted.append(self._pace.defer_charge(client, args))
            else:
                self.limited["user" if position < within else "address"] += 1
                admitted.append(args if _is_always_admitted(args) else RejectedName.because(error, args))
        refused = wanted - allowed - len(spared.intersection(range(allowed, wanted)))
        self.limited_bytes += size * refused // wanted
        return admitted

    def admits_login(self, host: str) -> bool:
        """Charge a login on the HTTP port like an AUTH from this host. Return whether it may be checked."""
        address = f"[{host}]" if ":" in host else host
        return bool(self._take(("address", address), self.rates.address_commands, 0, 1, 0, clock.boot_s()))

    def _take_spared_token(self, client: Client, size: int) -> bool:
        """Charge one spared request of `size` bytes, or return False if it must wait."""
        buckets = self._buckets_for(client, Allowance.SPARED)
        if any(bucket.commands < 1 or bucket.bytes <= 0 for _, bucket in buckets):
            return False
        self.charge(client, Allowance.SPARED, size)
        return True

    def _admit_of_proxy(self, client: Client, requests: list[Args], size: int) -> list[Args]:
        """Like `admit`, for a chunk that begins with the proxy's own requests. These always come first."""
        admitted: list[Args] = []
        for args in takewhile(_is_of_proxy, requests):
            if _is_always_admitted(args):
                admitted.append(args)
            elif self.has_left(client, Allowance.PROXY):
                self.charge(client, Allowance.PROXY)
                admitted.append(args)
            else:
                admitted.append(RejectedName.because(CommandError(LIMITED), args))
        count = len(admitted)
        if count == len(requests):
            return admitted
        size = max(size - wire_size(requests[:count]), 0)
        return admitted + self.admit(client, requests[count:], size)

    def has_left(self, client: Client, allowance: Allowance) -> bool:
        """Return whether the client's address and user have a token left. If not, count a refusal."""
        for kind, bucket in self._buckets_for(client, allowance):
            if bucket.commands < 1 or bucket.bytes <= 0:
                self.limited[kind] += 1
                return False
        return True

    def charge(self, client: Client, allowance: Allowance, size: int = 0) -> None:
        """Take the tokens for one command of `size` bytes, even if that leaves a debt."""
        for _, bucket in self._buckets_for(client, allowance):
            bucket.commands -= 1
            bucket.bytes -= size

    def _buckets_for(self, client: Client, allowance: Allowance) -> list[tuple[str, _TokenBucket]]:
        """Return the buckets that count for a client, each with the kind of its limit."""
        rates = self.rates
        limits: list[tuple[str, Hashable, int, int]] = [
            ("address", client.address.rpartition(":")[0], rates.address_commands, rates.address_bytes)
        ]
        if client.authenticated:
            limits.append(("user", client.user, rates.user_commands, rates.user_bytes))
        now_s = clock.boot_s()
        return [
            (kind, self._filled((allowance, kind, name), commands or UNBOUNDED, size or UNBOUNDED, now_s))
            for kind, name, commands, size in limits
            if commands or size
        ]

    def _renew(self, advance: Advance, address: Hashable, user: Hashable) -> None:
        """Give a client tokens in advance if its buckets are more than half full."""
        rates = self.rates
        limits = (
            (self._buckets.get(address), rates.address_commands, rates.address_bytes),
            (self._buckets.get(user), rates.user_commands, rates.user_bytes),
        )
        commands = size = UNBOUNDED
        for bucket, max_commands, max_bytes in limits:
            if bucket is not None and max_commands:
                bucket.commands += advance.commands  # the rest of the last advance
                whole = max_commands * rates.burst_s
                commands = min(commands, whole >> ADVANCE if bucket.commands > whole / 2 else 0)
            if bucket is not None and max_bytes:
                bucket.bytes += advance.bytes
                whole = max_bytes * rates.burst_s
                size = min(size, whole >> ADVANCE if bucket.bytes > whole / 2 else 0)
        if not commands or not size:
            commands = size = 0
        for bucket, max_commands, max_bytes in limits:
            if bucket is not None:
                bucket.commands -= commands if max_commands else 0
                bucket.bytes -= size if max_bytes else 0
        advance.commands = commands
        advance.bytes = size

    def _take(self, source: Hashable, commands: int, size: int, count: int, taken: int, now_s: float) -> int:
        """Charge a chunk of `count` commands and `taken` bytes to a bucket. Return how many commands may run.

        `source` identifies the bucket, for example by the client's address or user. `commands` and `size` are
        the bucket's rates in commands and bytes per second, where 0 means unlimited.
        """
        if not commands and not size:
            return count
        bucket = self._filled(source, commands, size, now_s)
        allowed = min(count, int(bucket.commands)) if commands else count
        if size and bucket.bytes <= 0:
            allowed = 0
        bucket.commands -= allowed
        if allowed:  # a request larger than the burst passes once, and is charged afterwards
            bucket.bytes -= taken
        return allowed

    def _filled(self, source: Hashable, commands: int, size: int, now_s: float) -> _TokenBucket:
        """Return a bucket with the tokens that these rates have added since its last use."""
        burst = self.rates.burst_s
        bucket = self._buckets.get(source)
        if bucket is None:
            if len(self._buckets) >= KNOWN_MAX:
                self._forget(now_s)
            bucket = self._buckets[source] = _TokenBucket(commands * burst, size * burst, now_s)
        passed = max(0.0, now_s - bucket.at_s)
        bucket.at_s = now_s
        bucket.commands = min(commands * burst, bucket.commands + commands * passed)
        bucket.bytes = min(size * burst, bucket.bytes + size * passed)
        return bucket

    def _forget(self, now_s: float) -> None:
        """Drop the buckets that are full again, or else the oldest half."""
        idle = [
            source for source, bucket in self._buckets.items() if now_s - bucket.at_s > self.rates.burst_s
        ]
        for source in idle or [*self._buckets][: KNOWN_MAX // 2]:
            del self._buckets[source]


def _is_of_proxy(args: Args) -> bool:
    command = meant_by(args)
    return command is not None and command.of_proxy


def _is_always_admitted(args: Args) -> bool:
    """Return whether a request must run even if the client has exceeded a rate limit.

    That is the case for MULTI. If MULTI were rejected, the bucket could refill before the rest of the
    transaction arrives, and those commands would then run individually instead of atomically. With MULTI
    accepted, a rejected command makes the whole transaction fail.
    """
    command = meant_by(args)
    return command is not None and ALWAYS_ADMITTED in command.own_traits
