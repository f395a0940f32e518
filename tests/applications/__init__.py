"""Applications behind `ironkv proxy`, which must notice nothing but a pause while nodes are killed.

`python -m tests.applications` runs them all at the same time, unmodified and with their default settings.
`python -m tests.applications.growth` runs those that qualify for shards, while the cluster grows and shrinks.
`python -m tests.applications.table` runs eight of them through outages and other faults, beside Redis.
`python -m tests.applications.sentinel` takes a machine from three job queues, beside Redis with Sentinel.

    catalog         the applications, and the installation of those that the rest of the suite does not need
    running         the processes of one application, its jobs and its verdict
    campaign        the cluster, the proxy and the kills
    growth          two proxies, and kills on the way from no shards to three and back
    plain_clients   clients without a library, which check each reply and measure the pauses
    products        Gitea, Traefik and the others of docs/clients.md, for their nightly test
    programs/       the least code that uses each library

The table (docs/under-faults.md) adds these:

    workloads       its columns: the load of each application, and the settings from the guides
    faults          its rows: each fault of a cluster, and the nearest fault of Redis
    stores          a cluster with its proxy, and a Redis server, with disks that can hang
    load            an application whose producer keeps sending, and the count of its jobs
    trial           all applications on one store, through one fault
    backlog         the rows in which a backlog fills the store before the worker starts
    backlog_trial   one library on one full store, and the count of its jobs
    shared_machine  the free memory of a small machine that all nodes share
    restarts        the rows in which a worker fails, many times in each cell
    verdict         the three rules, and their exceptions
    preparation     the check for missing programs, and the processes of the trials
    report, table   the Markdown, and the command

A program reads job numbers from its input, submits each as a job, and then prints the number. In the
campaigns, it finds the proxy's URL in `URL`, and whoever carries out the job appends the number to the file
`DONE`. If `REMEDY` is set, the program uses the settings that it needs with shards. The value makes
the hash tag of its keys unique. `JOB_S` says how many seconds a job takes.

In the table, a line also has the kind, count and size of the jobs (`Call` in programs/ledger.py), and up to
`SENDERS` calls are open at a time. A producer answers `17 failed` if call 17 has raised an exception.
"""
