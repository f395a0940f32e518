"""The end of a node."""

from tests.support.virtual_cluster import Maker


def test_connection_that_was_accepted_before_the_end_is_not_served(make_cluster: Maker) -> None:
    """The event loop reports it after the journal is closed, as when a start fails while a tool asks."""
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    node._listener.close_clients()
    cluster.crash(node.id)
    late = node.client().send("INFO persistence")
    assert (late.take(), late.transport.closed) == ([], True)
