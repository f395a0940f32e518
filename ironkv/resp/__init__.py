"""Redis serialization protocol (RESP), versions 2 and 3.

The package does no I/O. The parser returns the same requests however the bytes are split into chunks, and
limits how much memory a client can make it use. Replies are plain Python values until they are encoded.

Read `parser` (requests) and `replies` first. `doubles` formats numbers, `inline` parses inline commands as
typed into telnet, `spans` splits encoded replies, and `quoting` makes bytes readable in messages.
`proxy_notices` has the messages that only a proxy receives.
"""
