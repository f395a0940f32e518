"""HTTP port: metrics for Prometheus, health probes and the console.

The server runs in its own thread with its own event loop, so that a long page cannot stall the node. It asks
the node's loop for plain data.

Read `server`, then `node_api` with `node_adapter`, then `metrics`, `health`, `findings` and `console`.
"""
