"""SYNC, PSYNC and REPLCONF, which send the data as an RDB file to `redis-cli --rdb` and similar tools.

IronKV's own nodes replicate through Raft, and do not use these commands. No stream of later changes follows
the file, so a Redis server cannot become a replica of an IronKV node.
"""

from dataclasses import replace
from typing import Final

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.features.management.rdb_transfer import RdbTransfer, SyncOptions
from ironkv.resp.replies import OK, Pushes, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args

NO_STREAM: Final = (
    "ERR IronKV can send an RDB file, but no replication stream, so a Redis server cannot be a replica of "
    "this node. Use redis-cli --rdb, or send REPLCONF rdb-only 1"
)


class Sync(Feature):
    """Commands that send the state as an RDB file."""

    @serves("REPLCONF")
    def replconf(self, client: Client, args: Args) -> Reply:
        """Set options for SYNC: REPLCONF [option value ...]. ACK and GETACK have no reply, as in Redis."""
        if len(args) % 2 == 0:
            raise CommandSyntaxError
        options = client.state(SyncOptions) or SyncOptions()
        for name, value in zip(args[1::2], args[2::2], strict=True):
            match name.lower():
                case b"listening-port":
                    integer(value)
                    options = replace(options, wants_changes=True)
                case b"capa":
                    options = replace(options, accepts_mark=options.accepts_mark or value.lower() == b"eof")
                case b"rdb-only":
                    if value not in (b"0", b"1"):
                        raise CommandError("ERR value is out of range, value must between 0 and 1")
                    options = replace(options, is_state_only=value == b"1")
                case b"rdb-filter-only":
                    options = replace(options, has_keys=False, has_functions=_filter(value))
                case b"ack" | b"getack":
                    return Pushes()
                case b"ip-address" | b"version":
                    pass
                case _:
                    raise CommandError(f"ERR Unrecognized REPLCONF option: {name.decode(errors='replace')}")
            client.enter(options)
        return OK

    @serves("SYNC")
    def sync(self, client: Client, args: Args) -> ReplyFuture:
        """Send the state as an RDB file, then close the connection."""
        return self._send(client, full_resync=False)

    @serves("PSYNC")
    def psync(self, client: Client, args: Args) -> ReplyFuture:
        """Send the state like SYNC, after +FULLRESYNC: PSYNC replicationid offset."""
        integer(args[2])
        return self._send(client, full_resync=True)

    def _send(self, client: Client, *, full_resync: bool) -> ReplyFuture:
        options = client.state(SyncOptions) or SyncOptions()
        if not options.is_state_only and (options.wants_changes or full_resync):
            raise CommandError(NO_STREAM)
        return RdbTransfer(self.server, client, options, full_resync=full_resync).begin()


def _filter(value: bytes) -> bool:
    """Return whether the words of an `rdb-filter-only` include the functions. Raises CommandError."""
    words = value.split()
    for word in words:
        if word.lower() != b"functions":
            text = word.decode(errors="replace")
            raise CommandError(f"ERR Unsupported rdb-filter-only option: {text}")
    return bool(words)
