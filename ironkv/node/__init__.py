"""Node: builds the parts of one server process, starts them, and stops them in reverse. It does nothing else.

A node takes part in elections only after it has recovered its state. When it stops, it first hands over
leadership and answers what is in flight.

Read `node`, `features` (the core's features and gates), `module_part`, `ports`, `graceful_stop`, `join`
and `address_check`. `busy_signal` and `stall_watch` act while the event loop is blocked.
"""
