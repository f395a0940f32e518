"""Features: everything that a node offers beyond plain reads and writes, such as transactions or pub/sub.

Each feature is a subclass of `server.feature.Feature`. It receives the server and the Raft group, and
registers its own commands, INFO fields, settings and periodic jobs. A feature adds no cost to a request
unless the request's client or key uses that feature. Features may import each other, but not in a cycle.
`node.features` lists all features, and neither the server nor the Raft group imports them.

Two short files show the common techniques. `pause` uses gates, which are checks that a request must pass
before it runs. `monitor` attaches state to a client. Each subpackage gives its own reading order.
"""
