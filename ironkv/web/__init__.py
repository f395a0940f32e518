"""HTTP port: serves metrics for Prometheus, health probes and the web console.

The HTTP server runs in its own thread with its own event loop, so that rendering a large response cannot
delay the node's clients. To get data from the node, the HTTP thread schedules a function on the node's event
loop, which returns plain dicts and lists.

Read `server` first. Then read `node_api`, the interface to the node, and `node_adapter`, which implements it.
`metrics`, `health`, `findings` and `console` produce the responses. `late_server` keeps the import of the
server from delaying the start of a node. The other files are the console's login (`auth`) and API, and
`page/` has its web page.
"""
