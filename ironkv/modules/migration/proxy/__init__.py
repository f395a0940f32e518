"""The relay: `ironkv proxy --relay-to` passes requests to Redis until a migration is complete.

An application can thus move to the proxy's address in advance. At the *switch*, when the cluster takes over
from the Redis server (the *source*), the proxy moves the open connections to the cluster. The proxy relays
only while it holds a short lease from the cluster's leader, so it cannot miss the switch.

    route            decides whether requests go to the source or to the cluster, and checks the lease
    relay            asks the leader for leases, and the Sentinels for the source's primary
    relayed_client   one client's connection: when it sends, moves to the cluster, or closes
    relay_link       sends one client's requests to the source, and counts the replies
    sliced_wait      runs a blocking command at the source for one second at a time
    channels         distinguishes pub/sub messages from replies
    seen_scripts     loads the clients' Lua scripts into the cluster before the connections move
    cursors          marks the source's SCAN cursors, so that the cluster does not mistake them for its own

All I/O goes through `ProxyNetwork`, so tests can run this code in simulated time. See DESIGN.md, and
`modules.migration.node` for the leader's side.
"""
