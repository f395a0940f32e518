"""A client's subscriptions, which the proxy holds at two nodes so that a failover loses no message.

Reading order
    subscriptions       follows the client's SUBSCRIBE and UNSUBSCRIBE requests
    subscription_links  chooses the two nodes, and replaces a node that fails
    subscription_link   is the connection to one of these nodes
    message_merge       drops the messages that the client has already received from the other node

This package may import the other files of `client`, and whatever `client` may import, but not `routing`.
"""
