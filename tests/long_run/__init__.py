"""The long run: an upgrade under load, an ordinary month in one hour, and then phases that allow errors.

    run            the phases of each form
    checked_run    what the forms share: the start, the clients with exact replies, the checks at the end
    control        the same clients against Redis

    workload       all applications together
    queues         BullMQ, RQ, Celery and a stream, with their backlogs
    applications   sessions, locks, a rate limiter, a board, a bitmap, a script, an exporter and a cache
    library        a process with a real library; `programs` has the code of these processes
    values         keys of all types, whose values follow from the number of their writes
    clients        clients that check every reply for such keys, and the reader of the change feed

    operations     what the operator does during the month
    doctor         the check of `ironkv doctor`
    faults         outages and full disks, and the slot moves that they meet
    attacks        the table of careless requests
    attacker       the connections with which they are sent
    careless       the client that sends them, and cleans up after each

    deployment     nodes with TLS, users and an archive, their proxies, and the tools
    containers     their limits of memory and processor time, and their disks
    clocks         their wall clocks
    recording      the files that a run writes as it goes, and the rule for errors
    growth         the rule for memory, open files and disk use
    plot           the picture of a recording

docs/internals/testing.md#the-long-run describes the checks.
"""
