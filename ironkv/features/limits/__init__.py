"""Limits: keeps one client from taking the time or the memory that the others need.

Each node applies them to its own clients. None of them changes what is logged.

    rate_limits     commands and bytes per second
    client_memory   the size of one request, and of all clients' buffers together
    timeouts        clients that idle, or do not read their replies
"""
