"""The relay: `ironkv proxy --relay-to` passes its clients' requests to the source until the switch.

    route            decides where the clients belong, and whether a request may go to the source
    relay            asks the leader for leases, and the Sentinels for the primary
    relayed_client   decides when one connection sends, moves to the cluster, or closes
    relay_link       sends its requests to the source, and counts the replies
    sliced_wait      lets a blocking command wait there for only a second at a time
    channels         tells the messages of a subscriber from its replies
    seen_scripts     gives the cluster the scripts that moved connections rely on
    cursors          marks the source's SCAN cursors, so that the cluster does not take them for its own

All use only `ProxyNetwork`, so they run in virtual time. See DESIGN.md, and `modules.migration.node`.
"""
