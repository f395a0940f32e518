"""DEBUG: the subcommands that client test suites use. The setting `enable_debug_command` must allow it."""

import logging
from typing import Final

from ironkv.errors import CommandError, ReplyError
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, Attributed, BigNumber, Members, Push, Reply, Status, Verbatim
from ironkv.server.client import Client
from ironkv.server.client_line import is_on_unix_socket
from ironkv.server.feature import Feature, serves
from ironkv.server.loop import LocalHandler
from ironkv.server.server import Server
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.containers import help_of, wrong_subcommand
from ironkv.state.commands.patterns import matcher
from ironkv.state.commands.strings import long_double
from ironkv.state.commands.table import Args
from ironkv.state.keyspace import slot_codec
from ironkv.state.rdb.payload import dump
from ironkv.state.types.packing import readable
from ironkv.state.types.values import encoding
from ironkv.system import clock

log = logging.getLogger(__name__)
REFUSED: Final = (
    'ERR DEBUG command not allowed. If the enable-debug-command option is set to "local", you can run it '
    "from a local connection, otherwise you need to set this option in the configuration file, and then "
    "restart the server."
)
LOCAL_HOSTS: Final = ("127.", "[::1]")
SLEEP_MAX_S: Final = 60
HELP: Final = help_of(
    "DEBUG",
    """
DIGEST
    Output a digest of this node's data. Nodes that have applied the same log entries have the same digest.
ERROR <string>
    Return a Redis protocol error with <string> as message. Useful for clients
    unit tests to simulate Redis errors.
LOG <message>
    Write <message> to the server log.
OBJECT <key>
    Show low level info about `key` and associated value.
PROTOCOL <type>
    Reply with a test value of the specified type. <type> can be: string,
    integer, double, null, array, set, map, attrib, push, verbatim, bignum,
    true, false.
LOADAOF
    The same as RELOAD. A node has no append-only file.
RELOAD
    Serialize all keys in the snapshot format, and load them back.
SET-ACTIVE-EXPIRE <0|1>
    Setting it to 0 disables the background expiry of keys while this node is the leader.
SLEEP <seconds>
    Stop the server for <seconds>. Decimals allowed.
STRINGMATCH-LEN <str> <pattern>
    Match <pattern> against <str>.
""",
)
_PROTOCOL: Final[dict[bytes, Reply]] = {
    b"STRING": b"Hello World",
    b"INTEGER": 12345,
    b"DOUBLE": 3.141,
    b"NULL": None,
    b"ARRAY": [0, 1, 2],
    b"SET": Members([0, 1, 2]),
    b"MAP": {0: False, 1: True, 2: False},
    b"PUSH": Push([b"server-cpu-usage", 42]),
    b"VERBATIM": Verbatim(b"This is a verbatim\nstring"),
    b"BIGNUM": BigNumber(b"1234567999999999999999999999999999999"),
    b"ATTRIB": Attributed(b"Some real reply following the attribute", {b"key-popularity": [b"key:123", 90]}),
    b"TRUE": True,
    b"FALSE": False,
}


class Debug(Feature):
    """DEBUG and its subcommands."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._subcommands: dict[tuple[bytes, int], LocalHandler] = {
            (b"HELP", 2): _help,
            (b"SLEEP", 3): _sleep,
            (b"SET-ACTIVE-EXPIRE", 3): self._set_active_expire,
            (b"OBJECT", 3): self._object,
            (b"DIGEST", 2): self._digest,
            (b"RELOAD", 2): self._reload,
            (b"LOADAOF", 2): self._reload,
            (b"LOG", 3): _log,
            (b"ERROR", 3): _error,
            (b"PROTOCOL", 3): _protocol,
            (b"STRINGMATCH-LEN", 4): _match,
        }
        """Handlers by (name, number of arguments including DEBUG and the name)."""

    @serves("DEBUG")
    def debug(self, client: Client, args: Args) -> Reply:
        """Run a DEBUG subcommand.

        As in Redis, the subcommands are not in the command table and have no documentation.
        """
        if not self._is_allowed(client):
            raise CommandError(REFUSED)
        name = args[1].upper()
        handler = self._subcommands.get((name, len(args)))
        if handler is None:
            raise wrong_subcommand(args)
        return handler(client, args)

    def _is_allowed(self, client: Client) -> bool:
        allowed = self.settings.server.enable_debug_command
        is_local = client.address.startswith(LOCAL_HOSTS) or is_on_unix_socket(client)
        return allowed == "yes" or (allowed == "local" and is_local)

    def _set_active_expire(self, client: Client, args: Args) -> Reply:
        self.group.driver.set_active_expiry(integer(args[2]) != 0)
        return OK

    def _object(self, client: Client, args: Args) -> Reply:
        keyspace = self.keyspace
        self.group.read_at_applied_time()
        value = keyspace.database(client.db_index).peek(args[2])
        if value is None:
            raise CommandError("ERR no such key")
        return Status(
            b"Value at:%#x refcount:1 encoding:%b serializedlength:%d lru:0 lru_seconds_idle:0"
            % (id(value), encoding(value), len(dump(readable(value))))
        )

    def _digest(self, client: Client, args: Args) -> Reply:
        return Status(slot_codec.digest_of_keyspace(self.keyspace).hex().encode())

    def _reload(self, client: Client, args: Args) -> Reply:
        self.group.persistence.reload()
        return OK


def _help(client: Client, args: Args) -> Reply:
    return HELP


def _sleep(client: Client, args: Args) -> Reply:
    """Block the whole node, as Redis does. A leader may lose its leadership meanwhile."""
    try:
        amount = long_double.parse(args[2])
    except CommandError:
        amount = (0, 0)
    if amount is not long_double.INFINITE:
        mantissa, exponent = amount
        clock.sleep(max(0.0, min(mantissa * 2.0**exponent, SLEEP_MAX_S)))
    return OK


def _log(client: Client, args: Args) -> Reply:
    log.warning("DEBUG LOG: %s", args[2].decode("utf-8", "backslashreplace"))
    return OK


def _error(client: Client, args: Args) -> Reply:
    raise ReplyError(decode_text(args[2]).replace("\r", " ").replace("\n", " "))


def _match(client: Client, args: Args) -> Reply:
    return int(bool(matcher(args[3])(args[2])))


def _protocol(client: Client, args: Args) -> Reply:
    kind = args[2].upper()
    if kind == b"PUSH" and client.proto == 2:
        raise CommandError("ERR RESP2 is not supported by this command")
    if kind not in _PROTOCOL:
        raise CommandError(
            "ERR Wrong protocol type name. Please use one of the following: "
            "string|integer|double|null|array|set|map|attrib|push|verbatim|bignum|true|false"
        )
    return _PROTOCOL[kind]
