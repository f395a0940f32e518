"""A client's subscriptions, which the proxy resumes at the next leader, so that a failover loses no message.

Reading order
    subscriptions        follows the client's SUBSCRIBE and UNSUBSCRIBE requests
    subscription_link    is the connection on which the leader sends the messages, and replaces it
    subscriber_progress  remembers which messages the client has received

This package may import the other files of `client`, and whatever `client` may import.
"""
