"""Server: reads requests from sockets, and sends each client the replies in the order of the requests.

Every request passes the same checks in the same order. A read only runs on data that is known to be current.
The memory that one client can use is bounded. The code uses callbacks, and no request is handled with
`await`.

Read the files in this order:

    connection      a client with a socket: parses requests and writes replies
    loop            the request loop: looks up each command, checks the request, and runs it
    states          client states, such as an open transaction, and *gates*, which check a client's requests
    executor_table  maps each command to its *executor*, the function that runs its requests
    client          a client's queue of requests, and the order of the replies
    reads           the executor of reads
    writes          the executor of writes
    noops           answers a write that changes nothing like a read
    admission       the leader's check that a write is within the limits of memory and CPU time
    triage          the order in which a leader that is nearly full refuses jobs and other data
    scarcity        how short that leader is of memory or disk space
    job_room        the memory or disk space that a full leader opens for each job that it hands out
    dry_runs        measures a costly write on a private view of the data before the write is logged
    shortcut        the fast path for GETs, for empty pops, and for pipelines of one write command
    server          builds and holds all of these components
    feature         how the code in `ironkv.features` extends them
"""
