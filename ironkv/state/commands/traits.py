"""Traits: additional flags of a command, for facts that the flags of Redis do not express.

A command's declaration lists its traits among its flags, each with a leading `+`, as in "write denyoom
+plain". Code that treats some commands specially tests a trait instead of keeping a list of command names,
which the author of a new command could overlook. COMMAND INFO does not show traits.

A *common* trait is one that several modules test, or that is tested for every request. It is a field of
`Traits`, and so an attribute of `Command`, such as `command.after_pending`.

Any other trait is declared and explained in the one module that tests it, which keeps this file short:

    HARMLESS: Final = OwnTrait("harmless")
    if HARMLESS in command.own_traits: ...

`tests/state/commands/test_name_tables.py` reports any trait that is used but not declared, such as a
misspelled one.
"""

from dataclasses import dataclass
from typing import NewType

OwnTrait = NewType("OwnTrait", str)
"""Name of a trait that is declared where it is read."""


@dataclass(slots=True, kw_only=True, eq=False, repr=False)
class Traits:
    """The common traits, as booleans. Each description says what is true of a command that has the trait.

    A description that begins with WRITE or LOCAL applies only to that kind of command. A WRITE goes through
    the Raft log. A LOCAL command works on the connection or the node instead of the replicated data.
    """

    # -- execution
    heavy: bool = False
    """WRITE: each call is timed for the slow log, because a single call can be slow. Example: DEL.

    Other writes are timed only as a whole batch. No limit depends on this trait.
    """
    retains_strings: bool = False
    """The reply refers to the stored strings, so a later write of its entry must copy them. Example: GET."""
    adds_data: bool = False
    """The command is refused above `maxmemory` and on a full disk. Examples: SET, EVAL.

    Redis's flag `denyoom` implies this trait. Scripts have the trait because their writes are not known in
    advance. Writes without it may enlarge the data, too (`Command.takes_memory`).
    """
    never_grows: bool = False
    """WRITE: no request enlarges the state, so none is charged for memory. Examples: PERSIST, JSON.DEL.

    A command with `deletes` does not need this trait.
    """
    deletes: bool = False
    """WRITE: the command only frees data, so it works above `maxmemory` and on a full disk. Example: DEL."""
    plain: bool = False
    """WRITE: the cost follows from the request alone, so the write is logged without a dry run.

    For example, INCR is plain. SUNIONSTORE is not, because a short request may name huge sets. The time to
    free removed data does not count, so DEL is plain, too. The stored values may add a constant
    (`costs.model.UNPACKED_BYTES`).

    A wrong claim lets one request stop all nodes. So leave the trait out unless the command is very common.
    `costs.plain_forms` names the options that need a dry run after all.
    """
    ends_entry: bool = False
    """WRITE: the command must be the last in its log entry, because it changes how entries are applied.

    For example, a node decides at the start of an entry whether to record changes. A SET after the first
    CHANGEFEED CREATE in the same entry would be missing from the feed.
    """

    # -- order and state of a connection
    after_pending: bool = False
    """The command runs only after the client has got all earlier replies.

    For example, HELLO 3 must not change the protocol of a reply that is still owed, and ACL LIST must show
    the effect of an ACL SETUSER in front of it.
    """
    changes_users: bool = False
    """WRITE: the reply waits until all reachable nodes have applied the command. Example: ACL SETUSER.

    Otherwise a client could get OK for a new password, and then fail to log in with it at another node.
    """
    needs_current_state: bool = False
    """The command is no READ, but like a read it may have to wait for a current state. Example: WATCH."""

    # -- transactions
    not_queued: bool = False
    """After MULTI, the command is handled at once instead of being queued. Examples: EXEC, QUIT."""
    aborts_multi: bool = False
    """The command discards an open transaction. Examples: DISCARD, RESET."""

    # -- forwarding
    any_node: bool = False
    """LOCAL: in a forwarded transaction, the leader answers the command. Examples: ECHO, TIME.

    Without this trait, the client's own node answers, as it must for INFO or CLIENT ID.
    """

    heads_group: bool = False
    """LOCAL: the command is a header for the following requests, which must not run if it fails.

    This is IRONKV SESSION-RUN. If the writes after a rejected header ran, their replies would not be stored,
    and the sender could repeat them after a failover.
    """

    # -- shards
    for_all_shards: bool = False
    """WRITE: the command changes what all shards share, so the first shard runs it for all.

    Examples: ACL SETUSER, FUNCTION LOAD.
    """
    splits: bool = False
    """The proxy may divide the keys among the shards, and merge the replies (`commands.routing`).

    For example, MGET a b becomes MGET a at one shard and MGET b at another.
    """
    on_every_shard: bool = False
    """The command names no key, and the proxy must ask every shard. Examples: DBSIZE, FLUSHALL."""

    # -- the proxy
    changes_connection: bool = False
    """LOCAL: the command sets state of the connection, which the proxy must track. Examples: SELECT, HELLO.

    The proxy restores that state at the next leader. Otherwise a client in database 3 would write to database
    0 after a failover.
    """
    of_proxy: bool = False
    """LOCAL: the proxy sends the command by itself, so rate limits ignore it. Example: IRONKV LEADER."""
    is_poll: bool = False
    """LOCAL: the proxy sends the command all the time, to find the leader. This is IRONKV LEADER.

    The statistics of commands leave polls out, so that an idle cluster looks idle, and no pause delays a
    poll. A shard that has stopped serving answers a poll by closing the connection, so that the proxy treats
    the node as lost.
    """
    not_repeated: bool = False
    """LOCAL: if the reply is lost, the proxy must not send the command to the next leader.

    For example, a repeated SHUTDOWN would stop one leader after the other.
    """
    is_membership_request: bool = False
    """LOCAL: a follower passes the command on to the leader, which does not learn the user's name."""
    unknown_to_acl: bool = False
    """LOCAL, for a subcommand that needs no login: an ACL rule that names the subcommand is rejected.

    Such a rule would have no effect. Older versions reject it as well, so a new subcommand with this trait
    needs no feature level.
    """
    direct_only: bool = False
    """LOCAL: the command needs a direct connection to a node, and the proxy refuses it.

    For example, PSYNC would take over the connection, and IRONKV SESSION-RUN would interfere with the proxy's
    own session.
    """
    shows_role: bool = False
    """LOCAL: the proxy rewrites the reply, so that the client sees a standalone master. Example: ROLE."""

    # -- publish and subscribe
    changes_subscriptions: bool = False
    """The command subscribes or unsubscribes, and so has one confirmation for each name as its reply.

    For example, SUBSCRIBE a b gets two.
    """
    publishes: bool = False
    """The command sends a message to the channel in the first argument. Example: PUBLISH.

    The message waits for the client's earlier writes. After SET job 1, PUBLISH jobs new, a subscriber that
    gets the message must find the key.
    """
    subscribes: bool = False
    """All arguments are channels or patterns to which the command subscribes. Example: PSUBSCRIBE."""
    may_replicate: bool = False
    """Redis replicates the command although it lacks the flag `write`. Examples: PUBLISH, PFCOUNT.

    As in Redis, such a command waits during CLIENT PAUSE WRITE, and a read-only script must not call it.
    """

    # -- indexes
    uses_index: bool = False
    """The command names or creates a search index, so the user needs access to the index's key prefixes.

    The request does not show these prefixes: FT.DROPINDEX idx has only a name, and an earlier write in the
    same batch may have created that index. So a write with this trait runs on a draft.
    """
    queries_index: bool = False
    """The command may wait until the index in the first argument is built. Example: FT.SEARCH."""

    # -- scripts
    runs_lua: bool = False
    """The command runs a script or a function. Examples: EVAL, FCALL_RO."""
    runs_on_leader: bool = False
    """WRITE: only the leader runs the command, on a draft of the state, and the log gets the effects.

    If every replica ran a script that stores the result of TIME, each could store another value.
    """

    # -- the audit log
    audited: bool = False
    """The audit log records the command. Examples: CONFIG SET, FLUSHALL."""
