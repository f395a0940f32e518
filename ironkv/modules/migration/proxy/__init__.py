"""The relay: `ironkv proxy --relay-to` passes its clients' bytes to the source until the switch.

    route            decides where the clients belong, and whether a request may go to the source
    relay            asks the leader for leases, and the Sentinels for the primary
    relayed_client   moves the bytes of one connection, and ends that connection without losing a reply

All use only `ProxyNetwork`, so they run in virtual time. See DESIGN.md, and `modules.migration.node`.
"""
