"""Costs: the work and the memory that a command may need, estimated before it runs.

Read `model` first, then `estimates`, `stream_estimates` and `json_estimates`, then `meter`. Only the node
that takes a request estimates it. No estimate influences how an entry is applied. `feed_estimates` adds the
cost of the records that change feeds make of a write.
"""
