"""Features: everything that a node offers beyond plain reads and writes, each in one place.

A feature is given the server and its group, and registers its own commands, INFO fields, settings and
periodic work (`server.feature`). It costs a request nothing unless it concerns that client or that key.
Features may use each other, without cycles. Only `node.features`, which lists them, imports this package.

`monitor` is the smallest example of a client's state, and `pause` of a gate.
"""
