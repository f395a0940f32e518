"""Job queues that lose the primary's machine: IronKV behind its proxy, and Redis with Sentinel.

`python -m tests.applications.sentinel` runs the applications of `tests.applications` on the three hosts of
`bench.faults`, and writes docs/under-faults.md and the rows at the top of the README.

    setups    the stores, and what each library needs to reach them
    trial     the loads, the faults, and the course of one run
    report    the rule for IronKV, and the Markdown
"""
