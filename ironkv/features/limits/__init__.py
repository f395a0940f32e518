"""Limits that keep one client from using up the CPU time or the memory that other clients need.

Each node enforces the limits on its own clients. They have no effect on what is replicated.

    rate_limits     limits commands and bytes per second
    client_memory   limits the size of one request, and the total size of all clients' buffers
    spared_replies  keeps that limit from dropping replies that may hold the only copy of some data
    timeouts        closes clients that are idle, or that do not read their replies
"""
