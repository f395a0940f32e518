"""Server: reads requests from sockets, and sends each client the replies in the order of the requests.

Guarantees
    Every request passes the same checks in the same order. A read only runs on a state that is known to be
    current. The memory that one client can use is bounded. No code in this package uses `await`.

Reading order
    connection      a client with a socket: parses requests and writes replies
    loop            the request loop: looks up the command, asks the gates, and calls the executor
    states          client states, such as an open transaction, and gates, which check requests
    executor_table  the executor of each command, and the wrappers around it
    client          a client's queue of requests, and the order of the replies
    reads           the executor of reads
    writes          the executor of writes
    admission       the leader's decision whether a write may be logged
    dry_runs        measures a costly write on a draft before it is logged
    shortcut        the fast path for GETs, and for pipelines of one write command
    server          holds all of these parts; `feature` is how `ironkv.features` extends them
"""
