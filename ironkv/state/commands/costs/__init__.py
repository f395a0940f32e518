"""Costs: the CPU time (called *work*) and the memory that a request needs.

Costs only decide whether and when a request runs. They never influence how a committed entry is applied.

A read is timed while it runs (`server.read_timer`). `size_hints` only decides how many reads share an entry,
and `meter` limits the size of a transaction's replies.

A write is measured in a dry run on a draft, unless it is *plain*, which means that the cost follows from the
arguments. For writes, read `model`, `plain_forms`, `write_meter` and `allocations`, in that order.
"""
