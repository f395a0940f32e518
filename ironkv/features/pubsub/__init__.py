"""Pub/sub across the cluster: a message that is published on any node reaches the subscribers of all nodes.

PUBLISH also counts the subscribers of all nodes in its reply. Read the files in this order:

    pubsub              serves the commands, and delivers messages to this node's subscribers
    subscriptions       holds the state of a subscribed client
    pattern_index       finds the patterns that match a channel
    exchange            sends published messages to the other nodes
    throttle            slows publishers down when another node does not keep up
    subscriber_counts   tells every node about the subscriptions of the others
    recent_messages     keeps the last messages, so that a proxy can resume a subscriber
    channel_grants      keeps a user from the messages from before it could subscribe
    subscription_links  serves the connections on which `ironkv proxy` receives messages for its clients

design/failover.md gives the reasons for this design.
"""
