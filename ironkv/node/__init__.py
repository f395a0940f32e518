"""Node: builds the components of one server process, starts them, and stops them in reverse order.

A node takes part in elections only after it has recovered its state from disk. At shutdown, it first
transfers leadership and answers the requests that are in flight.

Read the files in this order:

    node           builds, starts and stops all components
    features       lists the features that every node has, and the order of their checks on each request
    module_part    is the base class through which an optional module, such as search, adds features
    ports          opens the ports, and reloads TLS certificates
    graceful_stop  shuts the node down without failing requests
    join           asks a running cluster to add this node
    address_check  keeps a copy of a node's disk from disturbing the original cluster
    loading_call   tells empty nodes that the cluster exists, while this node is still loading
    busy_signal    sends heartbeats and aborts slow requests while the event loop is blocked
    stall_watch    reports a log entry that blocks the node for a minute

The package `web` serves the metrics, health probes and console of a node.
"""
