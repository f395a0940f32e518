"""Server: takes requests from sockets, and returns each client's replies in the order of its requests.

It guarantees that every request passes the same checks in the same order, that a read runs only on a state
that is known to be current, and that a client's memory is bounded. Nothing here awaits.

Read in this order:
    loop          the request loop: gates, then the command's step
    states        what a state of a client is, and a gate
    executor_table  the executor of each command, and the wrappers around it
    client        the queue of requests, and the replies
    reads         the step of a read
    writes        the step of a write, and `admission`, which decides whether it may be logged
    dry_runs      the run of a write on a draft, before it is logged
    connection    a client with a socket
    shortcut      GETs and pipelines of one write, in bulk
    server        holds all of these; `feature` is how `ironkv.features` extends it
"""
