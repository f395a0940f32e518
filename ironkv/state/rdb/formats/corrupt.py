"""Errors for RDB data that cannot be read."""

from ironkv.errors import IronKVError


class Corrupt(IronKVError):
    """Data that cannot be read. The message says why, and where if that is known."""


class Truncated(Corrupt):
    """Data that ends too early."""


class Empty(Corrupt):
    """A value without elements, which was read completely. Redis skips such a key when it loads a file."""


class Unsupported(Corrupt):
    """A value of a type that IronKV does not have. It was skipped, so that the next key can be read."""


class Oversized(Exception):
    """A document above `ByteSource.document_bytes_max`. It was skipped without being decoded."""

    def __init__(self, size: int) -> None:
        super().__init__(size)
        self.size = size
