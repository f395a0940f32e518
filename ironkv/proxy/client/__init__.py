"""What the proxy does for one client: it sends the requests to the leader, and returns the replies.

Reading order
    client            decides what happens next for one client, and lists the components that do it
    client_context    has the state that these components share
    client_socket     buffers the client's input and output, and applies back-pressure
    request_queue     holds the requests that have no reply yet
    dispatcher        finds the shard and the link for the first requests, or fails them after the timeout
    group_sender      makes a request group of these requests, and sends it
    backend           holds the request link and the open request group, and continues both at the next leader
    responder         gives the requests their replies, and follows the connection state
    reply_counter     counts the replies in a chunk that can be passed on as it is
    connection_state  remembers what the client has set up, such as its user, database and transaction
    link_setup        builds the request that sets this up again on a new link, and classifies its refusals
    link_keeper       sets up the client's links, passes on messages, and handles the loss of a link
    invalidations     empties the application's cache if invalidations may have been lost
    attempts          counts the leaders that were lost while they ran a request
    routing/          chooses the shards for the requests
    pubsub/           keeps the client's subscriptions

This package may import `cluster` and the files at the top of `proxy`, but not `program`.
"""
