"""Estimates and measures the CPU time (called *work*) and the memory that a request needs.

Every replica must apply a committed write, however expensive it is. So the leader has to know the cost before
it logs the write. For a *plain* write, such as SET, the cost follows from the arguments. Any other write is
first measured in a dry run, on a private copy-on-write view of the data. Read `model`, `plain_forms`,
`write_meter` and `allocations`, in that order.

A read needs no estimate, because a timer can abort it (`server.read_timer`). Two files still concern reads.
Reads that follow a write in a pipeline share one time limit, so `size_hints` picks out the large reads, which
must run separately. `meter` limits the total size of a transaction's replies.

Costs only decide whether and when a request runs. They never influence how a committed entry is applied.
"""
