"""Tests every command in the command table with generated requests (design/costs-and-memory.md).

    data       values of every type and shape, among them those that make a short request expensive
    requests   well-formed and malformed requests for a command, from its syntax in `command_docs.json`
    direct     calls the hooks of a command
    served     sends requests through the loop of a node with other clients

A new command needs no entry here.
"""
