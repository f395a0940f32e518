"""Explains why a file of data is unreadable, if it was compressed or converted on its way to this machine."""

import codecs
from typing import Final

HEAD_BYTES: Final = 1 << 16
"""Bytes at the beginning of a file that `change_in_transit` should get."""
_PACKED: Final = {
    b"\x1f\x8b": "compressed with gzip: unpack it with `gunzip`",
    b"\x28\xb5\x2f\xfd": "compressed with zstd: unpack it with `unzstd`",
    b"\xfd7zXZ\0": "compressed with xz: unpack it with `unxz`",
    b"BZh": "compressed with bzip2: unpack it with `bunzip2`",
    b"PK\x03\x04": "a zip archive: unpack it with `unzip`",
}
_MARKS: Final = (codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_COPY_AGAIN: Final = "Copy the original again, as a binary file"


def change_in_transit(head: bytes) -> str:
    """Return what has happened to an unreadable file that begins with `head`; empty if nothing shows."""
    for magic, what in _PACKED.items():
        if head.startswith(magic):
            return f"the file is {what}"
    if head[257:262] == b"ustar":
        return "the file is a tar archive: unpack it with `tar xf`"
    if head.startswith(_MARKS):
        return f"the file was saved as text, as by an editor or PowerShell's `>`. {_COPY_AGAIN}"
    if head.startswith((b"*", b"#TS:")):  # each line of an append-only file ends with CR LF
        line = head[: head.find(b"\n") + 1]
        is_converted = bool(line) and (not line.endswith(b"\r\n") or line.endswith(b"\r\r\n"))
    else:
        # In binary data, a line feed rarely follows a carriage return.
        is_binary = head.startswith((b"REDIS", b"VALKEY", b"IRONKV", b"age-"))
        is_converted = is_binary and head.count(b"\n") == head.count(b"\r\n") > 0
    if is_converted:
        return f"the file's line ends seem to be converted, as by Git or FTP in text mode. {_COPY_AGAIN}"
    return ""
