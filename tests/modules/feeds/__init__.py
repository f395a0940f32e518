"""Change feeds, from the state machine to real nodes under kills.

    copies              copies of keys that are built from a feed, as the guide tells readers to
    trials              each writing command, sent so that it changes a key; `test_trials` checks the list
    test_records        rules and records, on a state machine without a node
    test_every_command  no writing command changes a key without a record
    test_nodes          what else must notice the records: blocked readers, WATCH, tracking, shards
    test_memory         records stay within the margin above `maxmemory`
    test_tools          `ironkv watch`, the offline tools, and the examples of the guide
    campaign            real nodes under kills; `python -m tests.modules.feeds` runs its long form

The whole-node simulation has its own clients of feeds (`tests.sim.whole.change_feeds`).
"""
