"""The table of queues in the overview of `ironkv dump`."""

from functools import partial
from typing import Any, Final

from ironkv.cli.offline.state_listing import StateListing
from ironkv.modules.queues.cli.columns import STORED, document, table_of
from ironkv.modules.queues.state.search import QueueSearch
from ironkv.modules.queues.state.table import urgency
from ironkv.modules.queues.state.tracking import track
from ironkv.modules.queues.state.view import View
from ironkv.state.keyspace.keyspace import Keyspace


def overview(keyspace: Keyspace) -> dict[str, Any]:
    """Return the section `queues`, as of the last applied entry; nothing without queues."""
    views = {each.index: View(each, keyspace.stamp_ms, None) for each in keyspace.used()}
    places = dict.fromkeys(filter(None, QueueSearch(keyspace).steps()))
    rows = [queue.row for place in places if (queue := track(views[place.db], place, None))]
    documents = map(document, sorted(rows, key=urgency))
    return {"queues": [{field: each[field] for field in STORED} for each in documents]} if rows else {}


LISTING: Final = StateListing(overview, tables={"queues": partial(table_of, "queues")})
