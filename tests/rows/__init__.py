"""Every row of the command table, under generated requests (docs/decisions/0030-costs.md).

    data       values of every type and shape, among them those that make a short request expensive
    requests   well-formed and malformed requests for a row, from its syntax in `command_docs.json`
    limits     what a request may cost, and how a suspicion is confirmed on a busy machine
    direct     calls the hooks and the handler of a row
    served     sends requests through the loop of a node with other clients
    search     looks for the request that exceeds its estimate most

A new command needs no entry here. `python -m tests.rows --help` shows the options of the search.
"""
