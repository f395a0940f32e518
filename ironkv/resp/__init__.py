"""Redis serialization protocol (RESP), versions 2 and 3.

The package does no I/O. The parser returns the same requests however the bytes are split into chunks, and
limits how much memory a client can make it use. Replies are plain Python values until they are encoded.

Read `parser` (requests) and `replies` first. The other files are helpers:

    doubles           formats floating-point numbers as Redis does
    inline            parses inline commands, as typed into telnet
    exec_items        finds the items of a reply to EXEC that arrives in parts
    spans             splits a stream of encoded replies without decoding them
    quoting           makes a client's bytes readable in messages
    keyspace_events   the names and classes of keyspace notifications
    proxy_notices     push messages that a node sends only to a proxy
    positions         identifies published messages, so that a proxy can put them in order
"""
