"""The proxy as a process. This is the only code of the proxy that touches sockets, clocks and signals.

Reading order
    process           serves the ports, and handles TLS and signals
    sockets           opens the listening sockets, or inherits them from systemd
    socket_handover   passes the listening sockets and the clients to the proxy that replaces this one
    http              serves the probes and the metrics
    departed_clients  frees the memory of clients that have left
    free_pages        returns free memory to the system

This package may import all the rest of `proxy`, which never imports this package.
"""
