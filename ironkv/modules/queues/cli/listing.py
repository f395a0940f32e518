"""The table of queues in the overview of `ironkv dump`."""

from functools import partial
from typing import Any, Final

from ironkv.cli.offline.state_listing import StateListing
from ironkv.modules.queues.cli.columns import STORED, document, table_of
from ironkv.modules.queues.state.libraries.celery import without_repeats
from ironkv.modules.queues.state.search import QueueSearch
from ironkv.modules.queues.state.table import urgency
from ironkv.modules.queues.state.tracking import TrackedQueue, track
from ironkv.modules.queues.state.view import View
from ironkv.state.keyspace.keyspace import Keyspace


def queues_in(keyspace: Keyspace) -> list[TrackedQueue]:
    """Return the queues as of the last applied entry, the longest first."""
    views = {each.index: View(each, keyspace.stamp_ms, None) for each in keyspace.used()}
    places = without_repeats(dict.fromkeys(filter(None, QueueSearch(keyspace).steps())))
    queues = (track(views[place.db], place, None) for place in places)
    return sorted(filter(None, queues), key=lambda each: urgency(each.row))


def overview(keyspace: Keyspace) -> dict[str, Any]:
    """Return the section `queues`; nothing without queues."""
    documents = [document(each.row) for each in queues_in(keyspace)]
    return {"queues": [{field: each[field] for field in STORED} for each in documents]} if documents else {}


LISTING: Final = StateListing(overview, tables={"queues": partial(table_of, "queues")})
