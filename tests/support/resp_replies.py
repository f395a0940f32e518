"""Examples of encoded replies."""

REPLIES = [
    b"+OK\r\n", b"$-1\r\n", b"*-1\r\n", b"*0\r\n", b"$0\r\n\r\n", b"$6\r\n\r\n*2\r\n\r\n", b"_\r\n",
    b",1.5\r\n", b"*2\r\n*1\r\n:1\r\n$1\r\n\n\r\n", b"%1\r\n*1\r\n#t\r\n~1\r\n=5\r\ntxt:a\r\n",
    b"-ERR no\r\n", b">2\r\n+a\r\n_\r\n", b"|1\r\n+a\r\n+b\r\n:7\r\n",
]  # fmt: skip
