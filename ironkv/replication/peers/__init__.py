"""Connections between the nodes of a cluster.

Guarantees
    Sending never waits. A message may be lost, but those of one connection arrive in order. No message is
    accepted before the other side has named the same cluster and, if there is a secret, proved that it has
    it. A malformed frame ends its connection, never the node.

Reading order
    wire                  frames, and the messages in them
    events                what the links report to the node
    links                 the connections to each peer: dialling, greeting, queues
    backlog               whether a peer keeps up with published messages
    secret, certificates  how a peer proves its identity
    probes                how a busy node shows that it is alive
"""
