"""The proxy encodes requests as any client does."""

from ironkv.admin.client import connection
from ironkv.proxy.cluster.link import encode


def test_requests_of_any_size_are_encoded() -> None:
    requests = [[b"RPUSH", *[b"\r\n"] * count] for count in range(40)]
    requests += [[b"SET", b"k", bytes(size)] for size in (0, 9, 10, 4_095, 4_096, 100_000)]
    assert encode(requests) == b"".join(map(connection.encode, requests))
