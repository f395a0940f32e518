"""Collects the facts about a node that `ironkv doctor`, `ironkv status` and the alerts evaluate.

This package only reports facts, mostly as fields of INFO. The health checks themselves are in
`ironkv.admin.diagnosis`.

    recent               reports what has happened on this node in the last ten minutes, and its CPU use
    cpu_wait             measures how long this node waits for a core, and which delays that explains
    warm_up              reports whether this node is still catching up after its start
    connection_failures  reports why this node's DNS lookups and connections have failed
    last_backup          reports when the last backup of the cluster was taken
    proxies              reports what the proxies have said about themselves
    exchange             asks all nodes of all shards for their facts
"""
