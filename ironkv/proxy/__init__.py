"""`ironkv proxy`: one address that follows the leader, and keeps its clients connected while nodes die.

Each client of the proxy has a connection of its own to the leader, its *request link*, which is logged in as
that client. The proxy sends the client's requests in *request groups*, one group at a time. A group with
writes gets a number within the proxy's *session*, and the cluster keeps the replies of that group. So after a
failover, the next leader can say which requests have taken effect, and the proxy sends only the others again.

docs/internals/proxy.md shows the structure, and follows a pipeline and a subscriber through a failover.

Reading order
    client/    what the proxy does for one client; start with `client.client` and `client.backend`
    cluster/   what all clients share: the leaders, the sessions, and the means to connect to a node
    core       has the options, the clock, the list of clients and the limit on memory
    requests   says how the proxy must handle each command
    replies    has the replies that the proxy recognizes, changes or makes itself
    frontend   lets a module take over the connections of clients
    program/   the process: sockets, TLS, signals and metrics

Only `program` touches sockets and clocks. All other code uses `cluster.link.ProxyNetwork`, so that tests and
the simulation run the real proxy in virtual time. Each subpackage says what it may import, and
`tests/test_layers.py` checks that.
"""
