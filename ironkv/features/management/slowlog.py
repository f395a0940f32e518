"""SLOWLOG and COMMANDLOG, which list the commands that were slow, or had a large request or reply.

Only execution time counts as slow. The time that a write waits for Raft replication or for the disk does not.
"""

from itertools import islice

from ironkv.errors import CommandError
from ironkv.resp.replies import OK, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.state.commands.admin.slowlog import CommandLog
from ironkv.state.commands.arguments import INT64_MAX, integer_between
from ironkv.state.commands.table import Args


class CommandLogs(Feature):
    """Commands that show and clear the logs of `server.command_stats`."""

    @serves("SLOWLOG|GET")
    def slowlog_get(self, client: Client, args: Args) -> Reply:
        """Return the newest entries first: SLOWLOG GET [count]."""
        if len(args) > 3:
            raise CommandError("ERR wrong number of arguments for 'slowlog|get' command")
        return _newest(self.server.command_stats.slow_log, args[2] if len(args) == 3 else b"10")

    @serves("SLOWLOG|LEN")
    def slowlog_len(self, client: Client, args: Args) -> Reply:
        """Return the number of entries."""
        return len(self.server.command_stats.slow_log.entries)

    @serves("SLOWLOG|RESET")
    def slowlog_reset(self, client: Client, args: Args) -> Reply:
        """Remove all entries."""
        self.server.command_stats.slow_log.entries.clear()
        return OK

    def _log_of(self, kind: bytes) -> CommandLog:
        log = self.server.command_stats.logs.get(kind.upper())
        if log is None:
            raise CommandError("ERR type should be one of the following: slow, large-request, large-reply")
        return log

    @serves("COMMANDLOG|GET")
    def commandlog_get(self, client: Client, args: Args) -> Reply:
        """Return the newest entries first: COMMANDLOG GET count (SLOW | LARGE-REQUEST | LARGE-REPLY)."""
        return _newest(self._log_of(args[3]), args[2])

    @serves("COMMANDLOG|LEN")
    def commandlog_len(self, client: Client, args: Args) -> Reply:
        """Return the number of entries: COMMANDLOG LEN (SLOW | LARGE-REQUEST | LARGE-REPLY)."""
        return len(self._log_of(args[2]).entries)

    @serves("COMMANDLOG|RESET")
    def commandlog_reset(self, client: Client, args: Args) -> Reply:
        """Remove all entries: COMMANDLOG RESET (SLOW | LARGE-REQUEST | LARGE-REPLY)."""
        self._log_of(args[2]).entries.clear()
        return OK


def _newest(log: CommandLog, text: bytes) -> Reply:
    """Return the newest entries. `text` is their number, -1 for all. Raises CommandError."""
    count = integer_between(text, -1, INT64_MAX, "ERR count should be greater than or equal to -1")
    return [
        [each.number, each.at_s, each.amount, list(each.args), each.address.encode(), each.name]
        for each in islice(log.entries, len(log.entries) if count == -1 else count)
    ]
