"""Redis with Sentinel as the source of a migration: its URL, its primary, and whether it is failing over."""

import argparse
import contextlib
import re
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple
from urllib.parse import unquote

from ironkv import exit_status
from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Argument, ErrorReply, InvalidReply, maps
from ironkv.admin.client.outcomes import is_rejected_login
from ironkv.cli.failure import Refused
from ironkv.cli.online import connection_options
from ironkv.modules.migration.client.sentinels import (
    ANSWER_S,
    SentinelView,
    ask_for_primary,
    majority_of,
    newest,
)
from ironkv.modules.migration.state.migration import SENTINELS_MAX, format_address, is_host

PASSWORD: Final = "IRONKV_SENTINEL_PASSWORD"
URL_FORM: Final = "redis+sentinel://[USER:PASSWORD@]HOST[:PORT][,HOST[:PORT]...]/MASTER"
PORT: Final = 26379
_URL: Final = re.compile(r"(?:redis|valkey)(s?)\+sentinel://(?:([^/]*)@)?([^/@]+)/([^/]+)")
_ERRORS: Final = (OSError, ErrorReply, InvalidReply)


class SentinelUrl(NamedTuple):
    """Parts of a `redis+sentinel://` URL. The user and the password are those of the data."""

    addresses: list[tuple[str, int]]
    master_name: str
    user: str
    password: str | None
    tls: bool


def source_url(text: str) -> connection_options.Url | SentinelUrl:
    """Parse the URL of a Redis server or of its Sentinels. Errors omit the URL, which may hold a password."""
    if re.fullmatch(r"[^/@]+:[0-9]+", text):  # HOST:PORT
        return connection_options.url(f"redis://{text}")
    if "sentinel" not in text.partition("://")[0] or "://" not in text:
        return connection_options.url(text)
    match = _URL.fullmatch(text)
    if match is None or not is_host(unquote(match[4])):
        raise argparse.ArgumentTypeError(f"must have the form {URL_FORM}, or rediss+sentinel://... for TLS")
    addresses = [
        connection_options.address(each if re.search(r":\d+$", each) else f"{each}:{PORT}")
        for each in match[3].split(",")
    ]
    user, has_password, password = (match[2] or "").partition(":")
    return SentinelUrl(
        addresses=[*dict.fromkeys(addresses)],
        master_name=unquote(match[4]),
        user=unquote(user),
        password=unquote(password) if has_password else None,
        tls=bool(match[1]),
    )


def add_user_option(option: Callable[..., object]) -> None:
    """Add `--sentinel-user`, with the `add_argument` of a parser or an argument group."""
    option(
        "--sentinel-user", metavar="USER",
        help=f"user for logging in to the Sentinels (default: default). {PASSWORD} holds the password",
    )  # fmt: skip


class SentinelSet(NamedTuple):
    """The Sentinels that monitor one master, each with the login for it."""

    members: Sequence[Access]
    master_name: str

    def primary(self) -> SentinelView:
        """Return the newest view of the primary. Raises Refused if no Sentinel answers."""
        return newest(self._views(1))

    def doubt(self, followed: str) -> str:
        """Return a reason to doubt that `followed` is the primary and will remain so, or "" if there is none.

        `followed` is the address of the Redis server from which the IronKV cluster replicates. A failover
        needs the votes of a majority of the Sentinels, so no failover is under way if a majority reports that
        this server is the primary and is up. Raises Refused if fewer than a majority answer.
        """
        majority = majority_of(len(self.members))
        views = self._views(majority)
        primary = newest(views)
        if primary.address != followed:
            return (
                f"the Sentinels name {primary.address} as the primary, but the cluster replicates from "
                f"{followed}"
            )
        agreeing = [view for view in views if view.address == followed]
        if any(view.is_failing_over for view in agreeing):
            return "the Sentinels are carrying out a failover"
        if sum(not view.is_down for view in agreeing) < majority:
            return f"no majority of the Sentinels confirms that {followed} is the primary and is up"
        return ""

    def _views(self, minimum: int) -> list[SentinelView]:
        """Ask all Sentinels at once. Raises Refused if fewer than `minimum` answer."""
        with ThreadPoolExecutor(len(self.members)) as pool:
            answers = [*pool.map(self._ask, self.members)]
        views = [answer for answer in answers if isinstance(answer, SentinelView)]
        if len(views) >= minimum:
            return views
        member, error = next(
            (member, answer)
            for member, answer in zip(self.members, answers, strict=True)
            if isinstance(answer, Exception)
        )
        address = format_address(member.host, member.port)
        why = f"Sentinel {address}: {str(error).removeprefix(f'{address}: ').rstrip('.')}"
        if is_rejected_login(error):
            # The text must not name the code of the error, or it would count as the reply of a node.
            advice = f"set {PASSWORD}, and --sentinel-user if the user is not `default`"
            raise Refused(f"Sentinel {address} rejects the login: {advice}", exit_status.NO_PERMISSION)
        if minimum > 1:
            count = f"{len(views)} of {len(answers)}"
            why = f"only {count} Sentinels answer, so a failover cannot be ruled out (see --force). {why}"
        raise Refused(why) from error

    def _ask(self, member: Access) -> SentinelView | Exception:
        try:
            with member.connect(timeout=ANSWER_S) as client:
                return ask_for_primary(client, self.master_name)
        except _ERRORS as error:
            return error

    def with_others(self) -> SentinelSet:
        """Return this set, extended by all other Sentinels that its members know for the same master.

        The migration can then continue if the Sentinels on the command line go away. Sentinels that are down
        are included too. If they were left out, a Sentinel that is cut off from all others would be the only
        one in the set, and would count as a majority.
        """
        named = {(member.host, member.port) for member in self.members}
        ids = {reply.decode() for reply in self._replies("MYID") if isinstance(reply, bytes)}
        others = {
            (each["ip"], int(each["port"])): None
            for reply in self._replies("SENTINELS", self.master_name)
            for each in maps(reply)
            if each["runid"] not in ids
        }
        added = [self.members[0].for_node(*address) for address in others if address not in named]
        return self._replace(members=[*self.members, *added][:SENTINELS_MAX])

    def replicas(self) -> list[tuple[str, int]]:
        """Return the replicas that any Sentinel knows, also those that are down, such as a former primary."""
        listed = (each for reply in self._replies("REPLICAS", self.master_name) for each in maps(reply))
        return [*dict.fromkeys((each["ip"], int(each["port"])) for each in listed)]

    def _replies(self, *words: str) -> Iterator[object]:
        """Yield the replies to a subcommand of SENTINEL, from those that answer it."""
        for member in self.members:
            with contextlib.suppress(*_ERRORS), member.connect(timeout=ANSWER_S) as client:
                yield client.call("SENTINEL", *words)

    def follow_words(self, epoch: int) -> list[Argument]:
        """Return the arguments that IRONKV FOLLOW takes for these Sentinels."""
        addresses = ",".join(format_address(member.host, member.port) for member in self.members)
        words: list[Argument] = ["SENTINELS", self.master_name, epoch, addresses]
        login = self.members[0]
        if login.password is not None:
            words += "AUTH", login.user or "default", login.password
        return words


class MigrationSource(NamedTuple):
    """The source of a migration: one of its servers, and its Sentinels if it has any."""

    server: Access
    sentinels: SentinelSet | None = None
    epoch: int = 0
    """Configuration epoch in which the Sentinels have named `server`, if they were asked."""
