"""Costs: the work and the memory of a request. No cost influences how an entry is applied.

A read is measured while it runs (`server.read_timer`). `size_hints` only decides how many reads share an
entry, and `meter` limits the replies of a transaction.

A write is measured on a draft unless it is plain: read `model`, `plain_forms`, `write_meter` and
`allocations`.
"""
