"""Costs: the work and the memory of a request. No cost influences how an entry is applied.

A read is estimated before it runs: read `model`, then `estimates`, `stream_estimates` and `local_estimates`,
then `meter`.

A write is measured on a draft unless it is plain: read `plain_forms`, `write_meter` and `allocations`.
"""
