"""`ironkv proxy`: one address that follows the leader, and keeps its clients connected while nodes die.

Each client has a connection of its own to the leader, logged in as that client. The proxy sends its requests
in *runs*, one at a time. A run with writes is numbered within the proxy's session, so that the next leader
can say which of them took effect, and with which replies. Nothing is ever executed twice.

    process         the ports, TLS and signals
    http            probes and metrics
    proxy           what all clients share: options, the clock's tick, the bound on memory
    shard           what the proxy knows about the cluster: its leader, and the session there
    leader          finds the leader
    session         numbers the runs
    client          a client: has a socket, a state, a queue of requests and a backend
    client_socket   a client's buffers and back-pressure
    backend         a client's link to the leader and its open run, which it continues at the next leader
    attempts        counts the leaders that were lost while they ran a request
    state           what a connection has set up, and the requests that restore it
    restoring       joins these requests into one, and tells which refusals are worth another attempt
    subscriptions   a client's subscriptions
    feeds           holds them at two nodes, and replaces a node that fails
    feed            the link to one of these nodes
    merge           drops the messages that the client already has
    requests        how each request travels
    replies         replies that the proxy recognizes or changes
    link            a connection to a node
    splitter        finds the ends of replies

Only the first two touch sockets and clocks. The others use `link.Network`, so they run in the simulation.
"""
