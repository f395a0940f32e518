"""`ironkv proxy`: one address that follows the leader, and keeps its clients connected when nodes fail.

For each client, the proxy opens a separate connection to the leader, the *request link*, and logs in there as
that client. It sends the client's requests in *request groups*: consecutive requests that go out together,
one group at a time. A group that contains writes gets a number in the proxy's *session*, a replicated record
in which the cluster stores the group's replies. After a failover, the proxy *resumes* the group: it asks the
next leader which requests have taken effect, and sends only the others again.

design/failover.md shows the structure, and follows a pipeline and a subscriber through a failover. Read
the code in this order:

    client/    what the proxy does for one client; start with `client.client` and `client.backend`
    cluster/   what all clients share: the leaders, the sessions, and the means to connect to a node
    core       has the options, the clock and the list of clients, whose memory `client_buffers` limits
    subscribe_order  makes writes wait for an earlier SUBSCRIBE of another client
    requests   says how the proxy must handle each command
    replies    has the replies that the proxy recognizes, changes or makes itself
    frontend   lets one of IronKV's optional modules take over the connections of clients
    handover   passes the clients to the proxy that replaces this one
    program/   the process: sockets, TLS, signals and metrics

This code sends all requests to one leader. With shards, `modules.shards.proxy` divides them among several.

Only `program` touches sockets and clocks. All other code uses `cluster.link.ProxyNetwork`, so that tests and
the simulation can run the real proxy in virtual time. Each subpackage says what it may import, and
`tests/test_layers.py` checks that.
"""
