"""`ironkv proxy`: one address that follows the leader, and keeps its clients connected while nodes die.

Each client of the proxy has a connection of its own to the leader, its *request link*, which is logged in as
that client. The proxy sends the client's requests in *request groups*, one group at a time. A group with
writes gets a number within the proxy's *session*, and the cluster keeps the replies of that group. So after a
failover, the next leader can say which requests have taken effect, and the proxy sends only the others again.

docs/internals/proxy.md shows the structure, and follows a pipeline and a subscriber through a failover.

The way of a request; start with `client` and `backend`:

    client              decides what happens next for one client, and lists the parts that do it
    client_context      has the state that these parts share
    request_queue       holds the requests that have no reply yet
    dispatcher          finds the shard and the link for the first requests, or fails them after the timeout
    group_sender        makes a request group of them, and sends it
    responder           gives the requests their replies, and follows the connection state
    link_keeper         sets up a client's links, passes on messages, and handles the end of a link
    invalidations       empties an application's cache if invalidations may have been lost
    backend             holds the request link and the open group, and continues both at the next leader
    client_socket       buffers a client's input and output, and applies back-pressure
    requests            says how the proxy must handle each command
    replies             has the replies that the proxy recognizes, changes or makes itself
    connection_state    remembers what a client has set up, such as its user, database and transaction
    restoring           builds the request that sets this up again, and classifies its refusals
    attempts            counts the leaders that were lost while they ran a request

The choice of shards, which is trivial in a cluster without any:

    router              says which shards get the first requests of a queue
    backends            holds a client's backend at each shard, and takes a transaction to its slot
    wave                sends requests to several shards at once, and puts the replies in order
    gathering           makes one reply out of those of several shards

The way of a published message:

    subscriptions       follows a client's SUBSCRIBE and UNSUBSCRIBE requests
    subscription_links  holds the subscriptions at two nodes, and replaces a node that fails
    subscription_link   is the connection to one of these nodes
    merge               drops the messages that the client already has

What all clients share:

    core                has the options, the clock, the list of clients and the bound on memory
    known_shards        follows the map; a cluster without shards is one shard
    shard               has what the proxy knows about one shard: the leader and the session
    leader_tracker      finds the leader
    node_watch          tells the subscribers when a node fails, lags, or becomes the leader
    session             gives each request group a lane and a number
    link                is a connection to a node
    link_queue          lets new links take turns, the most urgent ones first
    reply_counter       counts the replies in a chunk that can be passed on as it is
    frontend            lets a module take the connections of clients
    process             serves the ports, and handles TLS and signals
    departed_clients    frees the memory of clients that have left
    free_pages          returns free memory to the system
    sockets             opens the listening sockets, or inherits them
    socket_handover     passes them to the proxy that replaces this one
    http                serves probes and metrics

Only the last five touch sockets and clocks. All other modules use `link.ProxyNetwork`, so that tests and the
simulation run the real proxy in virtual time.
"""
