"""Traits: the facts about a command that Redis's flags do not express.

A row names its traits among its flags, each with a leading `+`. So other code asks the row, and never keeps a
list of names. COMMAND INFO does not show traits. There are two kinds:

A *common* trait is read by several parts, or for every request. It is a field of `Traits`, and so an
attribute of the row: `command.after_pending`.

Any other trait belongs to the one part that reads it, and is declared and explained there. So a reader of GET
need not learn about the console:

    HARMLESS: Final = OwnTrait("harmless")

    if HARMLESS in command.own_traits: ...

`tests/state/commands/test_name_tables.py` finds a trait that nobody declares, such as a misspelled one.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NewType

OwnTrait = NewType("OwnTrait", str)
"""Name of a trait that is declared where it is read."""


@dataclass(slots=True, kw_only=True, eq=False, repr=False)
class Traits:
    """The common traits."""

    # -- execution
    heavy: bool = False
    """WRITE: whether each call is timed for the slow log, instead of its batch. No limit depends on this."""
    adds_data: bool = False
    """Whether a full disk rejects it. `denyoom` implies this. Scripts have it: their writes are not known."""
    deletes: bool = False
    """WRITE: whether it only frees data, so that it works above `maxmemory` and on a full disk."""
    plain: bool = False
    """WRITE: whether its cost follows from its request alone, so that it is logged without a trial.

    Freeing what it removes does not count. A wrong claim lets one request stop all nodes: leave it out unless
    the command is very common. `costs.plain_forms` names the options that need a trial after all.
    """
    ends_entry: bool = False
    """WRITE: whether it changes rules that hold for a whole entry, so no item may follow it there."""

    # -- order and state of a connection
    after_pending: bool = False
    """Whether it waits for all earlier replies: it changes the format of replies or needs earlier results."""
    changes_users: bool = False
    """WRITE: whether the reply waits until all reachable nodes have applied it."""
    needs_current_state: bool = False
    """Whether it may have to wait until the state is known to be current, although it is no READ."""

    # -- transactions
    not_queued: bool = False
    """Whether it runs at once after MULTI."""
    aborts_multi: bool = False
    """Whether it discards an open transaction."""

    # -- forwarding
    any_node: bool = False
    """LOCAL: whether the leader may answer it in place of the client's node, as part of a transaction."""

    heads_group: bool = False
    """LOCAL: whether the following requests must not run without it."""

    # -- shards
    for_all_shards: bool = False
    """WRITE: whether it changes users, functions or encoding limits. The first shard runs it for all."""
    splits: bool = False
    """Whether the proxy may divide its keys among the shards, and merge the replies (`commands.routing`)."""
    on_every_shard: bool = False
    """Whether it names no key, and the proxy must ask every shard."""

    # -- the proxy
    changes_connection: bool = False
    """LOCAL: whether it sets something for the connection, which the proxy restores at the next leader."""
    of_proxy: bool = False
    """LOCAL: whether the proxy sends it by itself, so that it does not use up the rate limits of clients."""
    is_poll: bool = False
    """LOCAL: whether the proxy sends it all the time, to find the leader.

    The statistics of commands leave it out, and no pause delays it. A shard that has stopped serving closes
    the connection, so that the proxy takes the node for lost.
    """
    not_repeated: bool = False
    """LOCAL: whether the proxy must not send it to the next leader if its reply is lost."""
    direct_only: bool = False
    """LOCAL: whether the proxy refuses it, because it takes over the connection or the proxy's own role."""
    shows_role: bool = False
    """LOCAL: whether the proxy changes its reply to that of a standalone master."""

    # -- publish and subscribe
    changes_subscriptions: bool = False
    """Whether it subscribes or unsubscribes, so that its reply is one confirmation for each name."""
    publishes: bool = False
    """Whether it sends a message to the channel in its first argument.

    It runs only after the client's earlier writes, because a subscriber may then read these.
    """
    subscribes: bool = False
    """Whether it subscribes to all its arguments."""
    may_replicate: bool = False
    """Whether Redis replicates it without the flag `write`. It waits in a pause, and is not `no-writes`."""

    # -- indexes
    uses_index: bool = False
    """Whether it names or creates a search index, so that its user needs access to the index's prefixes.

    Only the state on which the command runs tells which prefixes these are. So such a write runs on a draft.
    """
    queries_index: bool = False
    """READ: whether it needs the contents of the index in its first argument, and so may wait for them."""

    # -- scripts
    runs_lua: bool = False
    """Whether it runs a script or a function."""
    runs_on_leader: bool = False
    """WRITE: whether the leader runs it once, on a draft of the state, and logs the effects."""

    # -- the audit log
    audited: bool = False
    """Whether the audit log records it."""
