"""Features: everything that a node offers beyond plain reads and writes, each in one place.

A feature is given the server and its Raft group, and registers its own commands, INFO fields, settings and
periodic work (`server.feature`). It costs a request nothing unless it concerns that client or that key.
Features may use each other, without cycles. `node.features` lists them, and the server and the Raft group
never import them.

Read `pause` first, for gates, and `monitor`, for a client's state. Each folder has its own reading order.
"""
