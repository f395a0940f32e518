"""A secret in each of the ways in which people save a file."""

import codecs

TEXT = "0123456789abcdef0123"
FILES = [
    f"{TEXT}\n".encode(),
    codecs.BOM_UTF8 + f"{TEXT}\r\n".encode(),
    codecs.BOM_UTF16_LE + f"{TEXT}\r\n".encode("utf-16-le"),
    codecs.BOM_UTF16_BE + f"{TEXT}\n".encode("utf-16-be"),
]
RAW = [
    bytes(range(128, 160)),
    bytes(range(32)) + b"\n",
    codecs.BOM_UTF16_LE + bytes(range(65, 96)),
    "password".encode("utf-16"),  # long enough only with its zero bytes
]
OLD = b"the secret before the rotation"
