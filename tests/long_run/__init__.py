"""The long run: an upgrade under load, and then an hour with every feature on, beside faults and attacks.

    run          the stages of one run, and the checks at its end
    deployment   nodes with TLS, users, little memory and small disks, and their proxies
    containers   control groups and disks for them, instead of `ulimit` and tmpfs
    values       keys of all types, whose values follow from the number of their writes
    clients      clients that check every reply, and the reader of the change feed
    faults       kills, freezes, full disks, and the slot moves that they meet
    attacks      the table of careless requests
    attacker     the connections with which an attack is sent
    hostile      the client that sends the attacks in turn, and cleans up after each
    recording    the files that a run writes as it goes
    growth       the rule for memory, open files and disk use
    plot         the picture of a recording

docs/internals/testing.md#the-long-run describes the checks.
"""
