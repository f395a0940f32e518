"""MessagePack encoding and decoding. Only this module chooses between the libraries `msgpack` and `msgspec`.

Both libraries write the same bytes for lists, strings and numbers. `msgpack` can limit the sizes of what it
reads, so it decodes data from a disk or another node. `msgspec` is faster, can embed values that are already
encoded, and can check types while it decodes. So `msgspec` is used on the path of every write.

Most names here are aliases of the libraries' functions, because a wrapper would cost an extra call.

All functions here raise MemoryError if memory runs out. Do not call the `encode` functions of `msgspec`
directly, including those for JSON: in version 0.23, they crash with a segmentation fault in that case. Its
`encode_into` is safe.
"""

from collections.abc import Callable
from typing import Any, Final

import msgpack
import msgspec

pack: Final[Callable[[object], bytes]] = msgpack.packb
unpack: Final[Callable[..., Any]] = msgpack.unpackb
"""Decodes within the limits of its keywords, such as `max_map_len`. Raises ValueError or UnpackError."""
UnpackError: Final[type[Exception]] = msgpack.UnpackException

pack_into: Final = msgspec.msgpack.Encoder().encode_into
"""Replaces the content of a bytearray with an encoded value. It saves a call and a copy over `pack_fast`."""
FIRST_BYTES: Final = 256
"""Size of a new buffer for `pack_into`. A small value then fits without a further allocation."""
unpack_trusted: Final = msgspec.msgpack.decode
"""Decodes what this process has encoded."""
Packed = msgspec.Raw
"""An encoded value, which `pack_fast` embeds as it is."""
Mismatch: Final = msgspec.MsgspecError


BUFFER_KEPT: Final = 4 << 20


def pack_fast(whole: object) -> bytes:
    """Encode a value that may hold structs and `Packed` values."""
    buffer = bytearray(FIRST_BYTES)
    pack_into(whole, buffer)
    return bytes(buffer)


def unpacker_of[T](kind: type[T]) -> Callable[[bytes | memoryview], T]:
    """Return a function that decodes a value of this type. It raises ValueError or Mismatch."""
    return msgspec.msgpack.Decoder(kind).decode


def small_packer() -> Callable[[object], bytes]:
    """Return a `pack` that keeps its buffer instead of allocating one each time. It is for one thread."""
    packs: Callable[[object], bytes] = msgpack.Packer().pack
    return packs


def array_header(length: int) -> bytes:
    """Return the bytes that precede the encoded items of an array."""
    header: bytes = msgpack.Packer().pack_array_header(length)
    return header


class ReusablePacker:
    """MessagePack encoder that reuses its buffer from one call to the next.

    The buffer grows to the size of the largest value. So it is released after any value above `BUFFER_KEPT`
    bytes. Otherwise, one value of 500 MB would keep that much memory occupied until the process exits.
    """

    __slots__ = ("_packer",)

    def __init__(self) -> None:
        self._begin()

    def _begin(self) -> None:
        self._packer = msgpack.Packer(autoreset=False)

    def pack(self, whole: object) -> bytes:
        packer = self._packer
        try:
            packer.pack(whole)
            # This is a separate call, because copying a large value takes long. Between two calls the node
            # can report to its peers that it is busy (`replication.peers.probes`).
            packed: bytes = packer.bytes()
        except BaseException:
            self._begin()  # or the next result would begin with the bytes of this value
            raise
        packer.reset()
        if len(packed) > BUFFER_KEPT:
            self._begin()
        return packed
