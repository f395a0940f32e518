"""Redis serialization protocol (RESP), versions 2 and 3.

The package is pure. The parser returns the same requests however the bytes are divided into chunks, and
limits what a client can make it hold. Replies are plain Python values until they are encoded.

Read `parser` (requests) and `replies` first. `doubles` formats numbers, `inline` splits requests that are
typed as a line, `spans` splits encoded replies, and `quoting` makes bytes readable in messages.
`proxy_notices` has the messages that only a proxy gets.
"""
