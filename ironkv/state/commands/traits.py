"""Traits: the facts about a command that Redis's flags do not express.

A row names its traits among its flags, each with a leading `+`. They become attributes of the `Command`, so
other code asks `command.after_pending` and never keeps a list of names. COMMAND INFO does not show them.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True, kw_only=True, eq=False, repr=False)
class Traits:
    """Yes-or-no facts about a command."""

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
    during_migration: bool = False
    """Container: whether clients may use its writes during a migration, because they change no keys."""

    # -- order and state of a connection
    after_pending: bool = False
    """Whether it waits for all earlier replies: it changes the format of replies or needs earlier results."""
    changes_users: bool = False
    """WRITE: whether the reply waits until all reachable nodes have applied it."""
    needs_current_state: bool = False
    """Whether it may have to wait until the state is known to be current, although it is no READ."""
    reports_roles: bool = False
    """Whether a loading node serves this administrative command, because INFO reports the same."""
    for_uploader: bool = False
    """Whether the uploader that a node has started may send it (`modules.archive.node.archives`)."""

    # -- users
    for_every_user: bool = False
    """Whether no ACL rule can forbid it, as with `no_auth`. But the client must have authenticated."""
    for_discovery: bool = False
    """LOCAL: whether clients send it to a Sentinel, so that it needs no login if discovery is open."""
    reads_all_keys: bool = False
    """Whether its user needs the right to read all keys, beside the rights to the keys that it names."""

    # -- transactions
    not_queued: bool = False
    """Whether it runs at once after MULTI."""
    aborts_multi: bool = False
    """Whether it discards an open transaction."""

    # -- forwarding
    needs_leader: bool = False
    """LOCAL: whether only the leader can answer it."""
    any_node: bool = False
    """LOCAL: whether the leader may answer it in place of the client's node, as part of a transaction."""
    for_replicas: bool = False
    """WRITE: whether replicas of Redis Cluster run it, so that a follower forwards it in `redirect` mode."""
    has_password: bool = False
    """WRITE: whether it may hold a password, which must be hashed or sealed before it leaves the node."""

    heads_group: bool = False
    """LOCAL: whether the following requests must not run without it."""
    always_admitted: bool = False
    """LOCAL: whether no rate limit refuses it, because the following requests would run in a wrong state."""

    # -- shards
    for_all_shards: bool = False
    """WRITE: whether it changes users, functions or encoding limits. The first shard runs it for all."""
    splits: bool = False
    """Whether the proxy may divide its keys among the shards, and merge the replies (`commands.routing`)."""
    on_every_shard: bool = False
    """Whether it names no key, and the proxy must ask every shard."""
    not_with_shards: bool = False
    """Whether the proxy refuses it in front of shards, although a shard would serve a direct client."""
    founds_shard: bool = False
    """WRITE: whether it makes a cluster a shard, which the settings of the leader must allow."""
    needs_slots: bool = False
    """Whether a lost shard refuses it though it names no key: it copies the state, or routes clients."""
    shows_topology: bool = False
    """LOCAL: whether it shows all shards, which a loading node must first learn from another one."""
    shows_epoch: bool = False
    """LOCAL: whether it waits while slots are handed over to this shard, which will then raise its epoch."""

    # -- the proxy
    changes_connection: bool = False
    """LOCAL: whether it sets something for the connection, which the proxy restores at the next leader."""
    restores_connection: bool = False
    """LOCAL: whether IRONKV RESTORE accepts it, although it changes neither settings nor subscriptions."""
    of_proxy: bool = False
    """LOCAL: whether the proxy sends it by itself, so that it does not use up the rate limits of clients."""
    is_poll: bool = False
    """LOCAL: whether the proxy sends it all the time, to find the leader.

    The statistics of commands leave it out, and no pause delays it. A shard that has stopped serving closes
    the connection, so that the proxy takes the node for lost.
    """
    opens_subscription_link: bool = False
    """LOCAL: whether it promises the proxy all published messages, which a stopped shard no longer gets."""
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
    takes_patterns: bool = False
    """Whether it subscribes to patterns instead of channels."""
    for_subscribers: bool = False
    """Whether a RESP2 subscriber may send it. RESP2 cannot tell other replies from messages."""
    may_replicate: bool = False
    """Whether Redis replicates it without the flag `write`. It waits in a pause, and is not `no-writes`."""

    # -- keys and blocking
    reads_by_pattern: bool = False
    """Whether its options can make it read keys that it does not name, as SORT's BY and GET do."""
    moves_element: bool = False
    """Whether this blocking command waits for its first key only, and then fills its second key."""
    timeout_first: bool = False
    """Whether the timeout of this blocking command is its first argument instead of its last."""

    # -- search
    uses_index: bool = False
    """Whether it names or creates a search index, so that its user needs access to the index's prefixes.

    Only the state on which the command runs tells which prefixes these are. So such a write runs on a draft.
    """
    queries_index: bool = False
    """READ: whether it needs the contents of the index in its first argument, and so may wait for them."""
    uses_cursor: bool = False
    """LOCAL: whether its third argument is the id of a cursor, which only one node has."""
    shows_progress: bool = False
    """With `queries_index`: whether it waits only for dirty keys, and not for the index to be built."""

    # -- scripts
    runs_lua: bool = False
    """Whether it runs a script or a function."""
    runs_on_leader: bool = False
    """WRITE: whether the leader runs it once, on a draft of the state, and logs the effects."""
    checks_first: bool = False
    """WRITE: whether the handler begins with all checks that a script needs."""
    counts_changes: bool = False
    """WRITE: whether it often changes nothing, and `KeyspaceCounters.changes` counts all that it does change.

    A script's call of it is logged only after a change. Any other write is logged whenever it succeeds.
    """
    describes_node: bool = False
    """LOCAL: whether scripts may call it and its subcommands, because they only describe the node."""

    # -- the audit log
    audited: bool = False
    """Whether the audit log records it."""
    audits_arguments: bool = False
    """Whether that record shows its arguments, up to `secrets_from`. They must not hold keys or values."""

    # -- the console's command line
    harmless: bool = False
    """Whether it has no keys and changes nothing, so that it needs no token."""
    needs_connection: bool = False
    """Whether it is useless without a connection that lasts."""
    text_reply: bool = False
    """Whether its reply is a text for people, which redis-cli prints without quotes."""
