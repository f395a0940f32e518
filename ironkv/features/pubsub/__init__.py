"""Pub/sub: a published message reaches the subscribers of all nodes, and every node can count them.

Read the modules in this order:

    pubsub              the commands, and the delivery to the subscribers of this node
    subscriptions       the states of a subscribed client
    pattern_index       finds the patterns that match a channel
    exchange            sends published messages to the other nodes
    throttle            slows publishers down when another node does not keep up
    subscriber_counts   tells every node about the subscriptions of the others
    subscription_links  the connections on which `ironkv proxy` receives messages for its clients

docs/decisions/0029-caches-and-subscribers.md gives the reasons for this design.
"""
