"""Node: builds the components of one server process, starts them, and stops them in reverse order.

A node takes part in elections only after it has recovered its state from disk. At shutdown, it first
transfers leadership and answers the requests that are in flight.

Read `node` first, then `features` (the list of the core's features and gates), `module_part`, `ports`,
`graceful_stop`, `join` and `address_check`. `busy_signal` and `stall_watch` act while the event loop is
blocked.
"""
