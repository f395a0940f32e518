"""The messages that nodes exchange outside of Raft, through `peers.channel`.

A message is a list that begins with its kind. The table below is a reference: it gives each kind, the fields
that follow, and their meaning. A name in parentheses is the module that explains the messages below it.

Most messages let a follower forward its clients' requests to the leader (`features.forwarding`), and
docs/internals/forwarding.md follows one such request. They use these terms:

    remote          A random number that identifies one forwarded client. It is practically never reused.
    request group   Consecutive requests of that client, which the follower sends together in one RUN.
    serial          A counter for the RUN and RESUME messages of that client.
    session         The replicated record of a follower's latest request groups and their replies. After a
                    failover, it tells the follower which requests have run (`state.tables.sessions`).
    ticket          [session, lane, number], which identifies a request group within its session.

The messages are:

    to the leader
        RUN      remote, serial, flags, database, protocol, [user, name, address], [request, …], record
                 Asks the leader to run a request group. [user, name, address] is only filled in for a
                 client's first RUN (flag NEW) and after a change of the user, and is otherwise empty. A
                 request is a list of arguments. A list of requests in its place is a transaction, and gets
                 one reply. With the flag TRANSACTION, all requests together are one transaction. `record` is
                 [ticket, term, number of replies to store], or missing if no reply must be stored. The flag
                 WANTS_READS asks for the message KEYS_READ.
        ACK      remote, bytes          The follower has passed this many bytes of PARTs to the client.
        UNWATCH  remote
        EOF      remote                 The client has sent EOF, so its blocked command must pop nothing.
        UNBLOCK  remote, serial, error  CLIENT UNBLOCK, with an error or as if the timeout was over.
        CLOSE    remote                 The client has gone, or the follower no longer uses this leader.
        LEFT     0                      Reply to LEAVING: no more requests follow.
        TICK     time_ms                Asks for an entry with this timestamp or a later one (`ticks`).
        OPEN     0                      Asks for a session.
        RESUME   remote, serial, ticket, user   Asks which requests of a request group have run.
        OFFER    priority, applied, is_fit   Whether the sender would lead (`automatic_transfer`).
                 If `is_fit` is false, the priority is at most 0.
        FREE_MEMORY  applied, bytes, has_extra   The sender's free memory at entry `applied`, and whether a
                 snapshot or deleted data occupies memory that can be released
                 (`features.memory.free_memory`).
        DISK_ALLOWANCE  applied, bytes   Bytes that may be logged after entry `applied` (`write_pacing`).
        CHOSEN   term                   An operator has named the leader of this term (`automatic_transfer`).
        READY_FOR_LEVEL  level          The highest feature level that the sender agrees to (`feature_level`).
    from the leader (`rollbacks`)
        ROLLED_BACK                     The receiver has lost entries that it had acknowledged.
    from the leader (`lone_founder`)
        CLAIM    cluster_id, host, port, cluster_port   This cluster has the receiver as a member there.
    from a leader that keeps stalling or has a full disk (`automatic_transfer`)
        OFFERS_WANTED                   Asks for an OFFER, whatever the receiver's priority is.
    between any two nodes (`barriers`)
        APPLY    number                 Asks for APPLIED once the receiver has caught up with the log.
        APPLIED  number
    between any two nodes (`features.pubsub.subscriber_counts`)
        SUBSCRIBERS  number, all, [change, …]   The sender's subscriptions: all, or the latest changes.
        COUNTED      number           Reply: the subscriptions count on this node.
        RECOUNT      number           Reply after a missing message, or 0 at any time: send all subscriptions.
    between any two nodes (`leader_watch`)
        ASK_LEADER                    The sender knows no leader.
        LEADER  term, id, wait_ms     Reply, only from a node that knows one, with that leader's commit wait.
        COMMIT_WAIT  term, wait_ms    The leader's commit wait (`request_rules.outage`). The leader repeats
                 this while it holds new writes, and once more afterwards.
    between any two nodes (`transferred_terms`)
        TRANSFERRED  term             The leader of this term has handed over to the sender.
    between any two nodes (`archive_marks`)
        ARCHIVED  name, uploaded, needed   A continuous backup's progress, or its removal if only `name`.
        ARCHIVE_TROUBLE  name, is_loss, reason   An upload has failed, or archived files are missing.
    between any two nodes (`archive_evidence`)
        ARCHIVE_EVIDENCE  evidence    The log positions that were uploaded to each archive, as JSON.
    between any two nodes (`full_disks`)
        DISK_FULL  reason, journal_waits   The sender is short of disk space. It repeats this while it is.
    between any two nodes (`lineage`)
        ORIGINS  ancestry             The cluster's id, and the clusters that it was restored from, as JSON.
    between any two nodes (`features.health.exchange`)
        ASK_FACTS  number
        FACTS    number, facts        Reply: the sender's INFO fields, settings and members, as JSON.
    between any two nodes (`features.health.last_backup`)
        LAST_BACKUP  time             Unix time of the newest backup that the sender knows.
    between any two nodes (`member_health`, `features.cluster.topology`)
        PRESENT  ready, applied, tls_port, http_port   The sender runs. A port is 0 if it has none.
        TOPOLOGY bytes                The sender's view of all shards, for a node that is loading.
    between any two nodes (`modules.shards.node.growth_check`)
        REQUEST_COUNTS  round, bytes  The sender's counts of the preflight check for sharding.
    from the leader; `index` is its applied index, and only present for a RUN with a record
        PART     remote, serial, bytes, index   Part of large replies.
        DONE     remote, serial, refused, bytes, index
                 The rest of the replies. The last `refused` replies say that nothing was done, so that the
                 next leader may be asked.
        KEYS_READ  remote, serial, [key, …]   Directly before DONE: the keys that the scripts of a RUN with
                 WANTS_READS have read; missing if they are too many.
        REFUSED  remote, serial, ended  The RUN has not begun. `ended` says whether its session has ended.
                 Without the field `ended`, the message rejects a RESUME, and says nothing about the requests.
        BLOCKED  remote, serial         A command such as BLPOP has begun to block.
        CLOSED   remote                 The leader has closed the connection.
        LEAVING  0                      The node is about to stop: ask another one.
        OPENED   0, session             `session` is empty if none can be opened, and nil from a non-leader.
        RESUMED  remote, serial, [reply, …], index   The kept replies, or nil if the session has ended.
        INTERRUPTED  remote             The connection was lost, and its request group must be resumed.
        AUDIT    0, user, address, command, [argument, …], result
                 A script of the receiver's client has called an audited command (`features.audit`).
"""

from __future__ import annotations

from typing import Any, Final, TypeAlias

RUN: Final = 0
ACK: Final = 1
UNWATCH: Final = 2
EOF: Final = 3
UNBLOCK: Final = 4
CLOSE: Final = 5
LEFT: Final = 6
APPLY: Final = 7
APPLIED: Final = 8
TICK: Final = 9
PART: Final = 10
DONE: Final = 11
REFUSED: Final = 12
CLOSED: Final = 13
LEAVING: Final = 14
OPEN: Final = 15
RESUME: Final = 16
OPENED: Final = 17
RESUMED: Final = 18
INTERRUPTED: Final = 19
SUBSCRIBERS: Final = 20
COUNTED: Final = 21
RECOUNT: Final = 22
BLOCKED: Final = 28
KEYS_READ: Final = 29
OFFER: Final = 32
CHOSEN: Final = 33
TRANSFERRED: Final = 34
FREE_MEMORY: Final = 35
READY_FOR_LEVEL: Final = 38
ASK_LEADER: Final = 40
LEADER: Final = 41
COMMIT_WAIT: Final = 42
OFFERS_WANTED: Final = 44
ROLLED_BACK: Final = 45
CLAIM: Final = 46
AUDIT: Final = 48
ARCHIVED: Final = 64
ARCHIVE_TROUBLE: Final = 65
ORIGINS: Final = 66
ARCHIVE_EVIDENCE: Final = 67
ASK_FACTS: Final = 112
FACTS: Final = 113
LAST_BACKUP: Final = 114
PRESENT: Final = 96
TOPOLOGY: Final = 97
DISK_FULL: Final = 104
DISK_ALLOWANCE: Final = 107
REQUEST_COUNTS: Final = 120
TO_LEADER: Final = (RUN, ACK, UNWATCH, EOF, UNBLOCK, CLOSE, LEFT, OPEN, RESUME)
FROM_LEADER: Final = (PART, KEYS_READ, DONE, REFUSED, BLOCKED, CLOSED, LEAVING, OPENED, RESUMED, INTERRUPTED)

NEW: Final = 1
"""Flag of the first RUN of a remote connection. Without it, a RUN for an unknown one is refused."""
TRANSACTION: Final = 2
WANTS_READS: Final = 4

Message: TypeAlias = list[Any]
"""A message as MessagePack decodes it. Its receiver checks the types."""
