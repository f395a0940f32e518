"""Cursors of FT.AGGREGATE WITHCURSOR, which hand out a result page by page through FT.CURSOR READ.

FT.AGGREGATE computes the whole result, and the cursor only stores the finished rows. Cursors are not
replicated, so only the node that ran the aggregation knows the cursor. A follower may have forwarded the
aggregation to the leader, together with writes in the same pipeline. So a follower that forwards writes also
forwards a request with a cursor id that it does not know.

Cursor ids are chosen so that a client never gets the wrong rows:

- After a failover, the proxy sends the id to a different node. With sequential ids, that node could continue
  another client's cursor. So ids are random.
- If a connection breaks and a page is lost, the proxy or the client library repeats the READ. With a constant
  id, as in Redis, the client would get the following page and never notice the gap. So each page comes with a
  new id, and repeating a READ gives an error.

Some clients ignore the new ids and keep sending the first one, because Redis never changes it. The first id
is therefore still accepted, but only on the connection that has read the previous page. Replies on one
connection arrive in order, so the client cannot have missed that page.
"""

import secrets
from collections.abc import Collection
from functools import partial
from typing import Final

from ironkv.errors import CommandError
from ironkv.features.acl.authorization import Authorizer
from ironkv.modules.search.commands.views import catalog_of, definition_of
from ironkv.modules.search.state.aggregation.pages import PagedResult
from ironkv.modules.search.state.indexes import INDEXED_DATABASE
from ironkv.modules.search.state.literals import parse_count, shown
from ironkv.resp.replies import OK, PreEncoded, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports, serves
from ironkv.server.server import Fields, Server
from ironkv.state.commands.costs.model import WORD_BYTES, Cost
from ironkv.state.commands.table import Args, find

IDLE_MAX_MS: Final = 300_000
"""Default and maximum of MAXIDLE (search-cursor-max-idle in Redis)."""
CURSORS_MAX: Final = 1_024
BYTES_MAX: Final = 512 << 20
"""Limits of all cursors of a node. One user may take half, so that no user can lock the others out."""
MAXMEMORY_SHARE: Final = 0.25
"""Share of `limits.maxmemory` that all cursors may use. Cursors count as used memory, just like keys."""
ID_BITS: Final = 52
"""Random bits of an id. One more bit is always set, and the id still fits exactly in a JavaScript number."""


class AggregationCursor:
    """One open cursor."""

    __slots__ = ("ends_ms", "first_id", "id", "reader", "request", "request_bytes", "result", "user")

    def __init__(self, id_: int, user: bytes, request: Args, result: PagedResult) -> None:
        self.first_id = id_
        self.id = id_
        """Id of the next page."""
        self.user = user
        self.request = request
        """The FT.AGGREGATE that has opened it."""
        self.request_bytes = sum(map(len, request)) + WORD_BYTES * len(request)
        self.result = result
        self.reader: Client | None = None
        """The connection that read the previous page, and may therefore still use the first id; or None.

        Storing the client id would not be enough: when the proxy reconnects, the new connection inherits the
        client id of the lost one.
        """
        self.ends_ms = 0.0
        """Monotonic time at which the cursor has been idle for too long."""


class Cursors(Feature):
    """Cursors of this node."""

    def __init__(self, server: Server, authorizer: Authorizer) -> None:
        super().__init__(server)
        self._authorizer = authorizer
        self._by_id: dict[int, AggregationCursor] = {}
        """Each cursor by its first id, and by the id of its next page."""
        server.reads.open_cursor.provide(self._open_from_any_thread)
        server.reads.is_cursor_elsewhere.provide(self.is_elsewhere)
        self.group.cron.every(1.0, self._close_idle)

    def is_elsewhere(self, args: Args) -> bool:
        """Return whether a request that `uses_cursor` names a valid id that this node does not know."""
        id_ = parse_count(args[3])
        return id_ is not None and id_ not in self._by_id

    # -- FT.AGGREGATE

    def _open_from_any_thread(self, client: Client, request: Args, result: PagedResult) -> Reply:
        return self.group.scheduler.run_on_loop(partial(self._open, client, request, result))

    def _open(self, client: Client, request: Args, result: PagedResult) -> Reply:
        """Return the first page with the id of the next one. Raises CommandError at a cursor limit."""
        page = _next_page(client, result)
        if not result:
            return page, 0
        self._close_idle()
        # A transaction begins again if it meets an expired key or moves to a thread. No client would ever
        # learn the id from its first attempt.
        for earlier in self._all():
            if earlier.request is request:
                self._close(earlier)
        cursor = AggregationCursor(self._new_id(), client.user, request, result)
        self._check_room(cursor)
        self._by_id[cursor.id] = cursor
        self._keep(cursor)
        return page, cursor.id

    def _check_room(self, new: AggregationCursor) -> None:
        bytes_max = BYTES_MAX
        if maxmemory := self.settings.limits.maxmemory:
            bytes_max = min(bytes_max, int(MAXMEMORY_SHARE * maxmemory))
        every = [*self._all(), new]
        of_user = [each for each in every if each.user == new.user]
        if len(every) > CURSORS_MAX or len(of_user) > CURSORS_MAX // 2:
            raise CommandError(
                "ERR too many open cursors: read each cursor to its end, or delete it with FT.CURSOR DEL"
            )
        is_too_large = _size_of(every) > bytes_max or _size_of(of_user) > bytes_max // 2
        if is_too_large or not self.server.admission.machine_has_room(Cost(0, 0, new.result.size_bytes)):
            raise CommandError(
                "OOM not enough memory for the rows of this cursor: "
                "ask for fewer or smaller rows, or delete other cursors with FT.CURSOR DEL"
            )

    # -- FT.CURSOR

    @serves("FT.CURSOR|READ")
    def read(self, client: Client, args: Args) -> Reply:
        """Return a page, and the id of the next one or 0: FT.CURSOR READ index cursor-id [COUNT count]."""
        count = _count_of(args)
        id_, cursor = self._find(client, args)
        if cursor is None or (id_ != cursor.id and cursor.reader is not client):
            raise CommandError(f"Cursor not found, id: {id_}")
        # The cursor comes back only with its page. After an exception, it might lack some rows.
        self._close(cursor)
        page = _next_page(client, cursor.result, count)
        if not cursor.result:
            return page, 0
        self._by_id[cursor.first_id] = cursor
        cursor.id = self._new_id()
        self._by_id[cursor.id] = cursor
        # A transaction may still fail as a whole, and a follower may repeat what it has forwarded.
        cursor.reader = None if client.in_exec or client.origin_node else client
        self._keep(cursor)
        return page, cursor.id

    @serves("FT.CURSOR|DEL")
    def delete(self, client: Client, args: Args) -> Reply:
        """Close a cursor: FT.CURSOR DEL index cursor-id."""
        _, cursor = self._find(client, args)
        if cursor is None:
            raise CommandError("Cursor does not exist")
        self._close(cursor)
        return OK

    def _find(self, client: Client, args: Args) -> tuple[int, AggregationCursor | None]:
        """Return the id in a request, and its cursor if the client may use that. Raises CommandError."""
        database = self.keyspace.database(INDEXED_DATABASE)
        catalog_of(database)  # a shard refuses all of FT.*
        id_ = parse_count(args[3])
        if id_ is None:
            raise CommandError("Bad cursor ID")
        cursor = self._by_id.get(id_)
        now_ms = self.group.scheduler.monotonic_ms()
        if cursor is None or cursor.user != client.user or cursor.ends_ms <= now_ms:
            return id_, None
        # The user must still have access to the keys from which the rows come.
        named = definition_of(database, args[2])
        opened = cursor.result.definition
        if (named.name, named.prefixes) != (opened.name, opened.prefixes):
            return id_, None
        self._authorizer.check_index_access(client, find(args), database, args)
        return id_, cursor

    # -- the table

    def _all(self) -> list[AggregationCursor]:
        return [cursor for id_, cursor in self._by_id.items() if id_ == cursor.id]

    def _new_id(self) -> int:
        while (id_ := 1 << ID_BITS | secrets.randbits(ID_BITS)) in self._by_id:
            pass
        return id_

    def _keep(self, cursor: AggregationCursor) -> None:
        idle_ms = min(cursor.result.max_idle_ms or IDLE_MAX_MS, IDLE_MAX_MS)
        cursor.ends_ms = self.group.scheduler.monotonic_ms() + idle_ms

    def _close(self, cursor: AggregationCursor) -> None:
        del self._by_id[cursor.id]
        self._by_id.pop(cursor.first_id, None)

    def _close_idle(self) -> None:
        now_ms = self.group.scheduler.monotonic_ms()
        for cursor in self._all():
            if cursor.ends_ms <= now_ms:
                self._close(cursor)

    @reports("search")
    def _info(self) -> Fields:
        every = self._all()
        yield "search_cursors", len(every)
        yield "search_used_memory_cursors", _size_of(every)


def _next_page(client: Client, result: PagedResult, count: int = 0) -> Reply:
    """Remove the next page from a result, and return the page already encoded as RESP.

    Encoding the page here makes that work count against the time limit of a read. Otherwise a transaction
    with many cursors would encode all pages at the end of EXEC, where no time limit applies.
    """
    return PreEncoded(result.take_page(count), client.proto)


def _size_of(cursors: Collection[AggregationCursor]) -> int:
    return sum(each.result.size_bytes + each.request_bytes for each in cursors)


def _count_of(args: Args) -> int:
    """Return the option COUNT of FT.CURSOR READ, or 0. As in Redis, further arguments are ignored."""
    if len(args) < 6:
        return 0
    if args[4].upper() != b"COUNT":
        raise CommandError(f"Unknown argument `{shown(args[4])}`")
    count = parse_count(args[5])
    if count is None:
        raise CommandError(f"Bad value for COUNT: `{shown(args[5])}`")
    return count
