"""Pub/sub: a message reaches the subscribers of all nodes, and every node can count these.

Read `pubsub`, which has the commands and the delivery, then `subscriptions`. `exchange` carries the messages
between the nodes, and `census` their subscriptions. `feeds` serves `ironkv proxy`.
"""
