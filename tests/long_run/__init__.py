"""The long run: upgrades and a rollback, an ordinary month in one hour, and then phases that allow errors.

Three nodes of the previous version start in containers, with the settings of docs/production.md and an
archive. The applications use a proxy with default settings. The run then goes through these phases:

    versions           The nodes are upgraded one at a time under load, and the proxies follow. Then all go
                       back to the previous version in the same way, and are upgraded again. Each version
                       writes snapshots, and continues the archive.
    the month          The applications run while an operator kills, restarts, repairs and backs up nodes. Any
                       error that Redis would not give fails the run, as does a warning in a library's log.
    a long outage      The majority is gone for three minutes. From here on, errors are allowed, but not for
                       the clients without a timeout that wait through this outage.
    slow disks         Each sync takes up to 2 s on all disks, and the leader is killed meanwhile.
    outages            A majority, all nodes or a proxy are killed or frozen. The leader gets a wrong MTU, and
                       firewalls forget connections. In these three phases, the workers are busy or idle. They
                       have the settings of the guides, and must neither exit nor lose a job.
    full disks         The nodes move to containers of 512 MB with small disks, and the disks are filled.
    careless requests  Each case of `attacks`. Add each plausible mistake there that a review finds.
    the end            The applications must work without errors again. All keys are read, and a restore from
                       the archive must have the same digest as the nodes.

In all phases, four further clients write keys of every type, and a fifth one writes thousands of idle
collections. Each key has only one writer, so the client knows the only correct reply to each request. No node
or proxy may exit by itself, or log a traceback. The form with shards has no month and no applications. Its
data keeps its size, so it also checks for leaks (`growth`).

Each run leaves its events, the logs and a plot in build/long-run, and after a violation the data, too.

    run            the phases of each form
    checked_run    what the forms share: the start, the clients with exact replies, the checks at the end
    control        the same clients against Redis

    workload       all applications together
    queues         BullMQ, RQ, Celery and a stream, with their backlogs
    applications   sessions, locks, a rate limiter, a board, a bitmap, a script, an exporter and a cache
    crowds         thousands of subscribers and blocked readers, and clients that connect for each request
    library        a process with a real library; `programs` has the code of these processes
    values         keys of all types, whose values follow from the number of their writes
    idle           collections that the nodes keep compressing and unpacking, and their client
    clients        clients that check every reply for such keys, and the reader of the change feed

    operations     what the operator does during the month, and what goes wrong on the hosts
    doctor         the check of `ironkv doctor`
    faults         outages, slow and full disks, and the slot moves that they meet
    attacks        the table of careless requests
    attacker       the connections with which they are sent
    careless       the client that sends them, and cleans up after each

    deployment     nodes with TLS, users and an archive, their proxies, and the tools
    containers     their limits of memory and CPU time, and their disks
    clocks         their wall clocks
    host_names     their hosts and names, and the name servers
    recording      the files that a run writes as it goes, and the rule for errors
    growth         the rule for memory, open files and disk use
    plot           the picture of a recording
"""
