"""Encryption with age (https://age-encryption.org): a writer needs only public keys."""

import hashlib
import importlib
import os
import re
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, BinaryIO, Final

from ironkv.errors import FatalError
from ironkv.system.transit import change_in_transit

if TYPE_CHECKING:
    from _typeshed import SupportsRead, SupportsWrite

type Keys = Sequence[Any]
"""Public keys (recipients) or private keys (identities), as objects of pyrage."""
MAGIC: Final = b"age-encryption.org/"


class NotInstalled(OSError):
    """Error: an optional package is missing."""


def optional(package: str) -> Any:
    """Import a package of the extra `archive`. Raises NotInstalled."""
    try:
        return importlib.import_module(package)
    except ImportError:
        raise NotInstalled(
            f"the Python package {package} is missing: install IronKV with the extra `archive` "
            "(docs/install.md)"
        ) from None


def _lines(text: str) -> list[str]:
    return [line.strip() for line in text.splitlines() if line.strip() and not line.startswith("#")]


def recipients(text: str) -> Keys:
    """Parse public keys of age or SSH, one on each line. Raises ValueError."""
    age = optional("pyrage")
    with suppress(age.RecipientError):
        if keys := [
            (age.ssh if k.startswith("ssh-") else age.x25519).Recipient.from_str(k) for k in _lines(text)
        ]:
            return keys
    raise ValueError("not a public key of age (age1...) or SSH")


def identities(text: str) -> Keys:
    """Parse a file of age-keygen, or a private SSH key without a passphrase. Raises ValueError."""
    age = optional("pyrage")
    if text.startswith((MAGIC.decode(), "-----BEGIN AGE ENCRYPTED FILE")):
        raise ValueError(
            "the key has a passphrase, which IronKV cannot ask for: make a copy without it by `age --decrypt "
            "--output COPY KEY`, use the copy, and then delete it"
        )
    if text.startswith("-----BEGIN"):
        try:
            return [age.ssh.Identity.from_buffer(text.encode())]
        except age.IdentityError as error:
            if re.search("decrypted first|Encrypted", str(error)) or "ENCRYPTED PRIVATE KEY" in text:
                raise ValueError(
                    "the SSH key has a passphrase, which IronKV cannot ask for: copy the file, remove the "
                    "passphrase by `ssh-keygen -p -N '' -f COPY`, use the copy, and then delete it"
                ) from None
    with suppress(age.IdentityError):
        if keys := [age.x25519.Identity.from_str(line) for line in _lines(text)]:
            return keys
    raise ValueError("not a private key of age (AGE-SECRET-KEY-...) or SSH")


def encrypt(data: bytes, keys: Keys) -> bytes:
    encrypted: bytes = optional("pyrage").encrypt(data, list(keys))
    return encrypted


def fingerprint(keys: Keys) -> str:
    """Return a short text that changes if the set of public keys does; "" without keys."""
    names = set()
    for key in keys:
        # The library cannot print an SSH key, but the header of an encrypted file has a hash of that key.
        stanza = re.search(rb"\n-> (ssh-\S+ \S+)", encrypt(b"", [key]))
        names.add(stanza[1] if stanza else str(key).encode())
    return hashlib.sha256(b"\n".join(sorted(names))).hexdigest()[:16] if names else ""


def decrypt(data: bytes, keys: Keys, name: str) -> bytes:
    """Decrypt `data`. Raises PermissionError if no key matches, and FatalError if the data is corrupt."""
    with _decryption(keys, name) as age:
        plain: bytes = age.decrypt(data, list(keys))
    return plain


@contextmanager
def _decryption(keys: Keys, name: str) -> Iterator[Any]:
    if not keys:
        raise PermissionError(f"{name} is encrypted: give the file with the private key as --identity")
    age = optional("pyrage")
    try:
        yield age
    except BrokenPipeError:
        raise
    except (age.DecryptError, OSError) as error:
        if "No matching keys" in str(error):
            raise PermissionError(
                f"{name} is encrypted with another key than the one in --identity: give the private key of "
                "one of the recipients for which it was encrypted"
            ) from None
        raise FatalError(
            f"{name} is corrupt, and cannot be decrypted: {error}. Copy it again, or use another backup"
        ) from None


@contextmanager
def encrypting(out: SupportsWrite[bytes], keys: Keys) -> Iterator[SupportsWrite[bytes]]:
    """Yield a stream whose data reaches `out` as one file of age; without keys, `out` itself."""
    if not keys:
        yield out
        return
    age = optional("pyrage")

    def work(plain: BinaryIO) -> None:
        try:
            age.encrypt_io(plain, out, list(keys))
        except age.EncryptError as error:  # it keeps only the text of an error of `out`
            raise OSError(f"the encrypted file cannot be written: {error}") from None

    with _pipe(work, "wb") as stream:
        yield stream


@contextmanager
def decrypting(stream: BinaryIO, keys: Keys, name: str) -> Iterator[SupportsRead[bytes]]:
    """Yield the plain data of a stream, which may be a file of age. Raises as `decrypt` does."""
    head = stream.read(len(MAGIC) + len(b"v1\r\n"))
    whole = Joined(iter([head]), stream)
    if not head.startswith(MAGIC):
        yield whole
        return
    if cause := change_in_transit(head):
        raise FatalError(f"{name} cannot be decrypted: {cause}")

    def work(plain: BinaryIO) -> None:
        with _decryption(keys, name) as age:
            age.decrypt_io(whole, plain, list(keys))

    with _pipe(work, "rb") as plain:
        yield plain


@contextmanager
def _pipe(work: Callable[[BinaryIO], object], mode: str) -> Iterator[BinaryIO]:
    """Run `work` in a thread with one end of a pipe, and yield the other end, opened in `mode`.

    pyrage can only copy a whole input stream to an output stream in one call. The pipe turns that call into a
    stream that the caller can read or write piece by piece. If `work` fails, its exception is raised instead
    of the resulting error at the caller's end.
    """
    reading, writing = os.pipe()
    ends: list[BinaryIO] = [open(reading, "rb"), open(writing, "wb")]  # noqa: SIM115
    mine, theirs = ends if mode == "rb" else reversed(ends)
    errors: list[Exception] = []

    def run() -> None:
        try:
            work(theirs)
        except Exception as error:
            if not (mode == "rb" and mine.closed):
                errors.append(error)
        finally:
            with suppress(BrokenPipeError):
                theirs.close()

    thread = threading.Thread(target=run, name="age", daemon=True)
    thread.start()
    try:
        yield mine
    finally:
        with suppress(BrokenPipeError):
            mine.close()
        thread.join()
        if errors:
            raise errors[0]


class Joined:
    """Readable stream of some pieces, followed by the stream `rest`."""

    def __init__(self, pieces: Iterator[bytes], rest: SupportsRead[bytes] | None = None) -> None:
        self._pieces = pieces
        self._rest = rest
        self._piece = memoryview(b"")

    def read(self, size: int = -1, /) -> bytes:
        """Return `size` bytes, or fewer at the end. Without a size, return all that is left."""
        if size < 0:
            return b"".join(iter(lambda: self.read(1 << 20), b""))
        found: list[bytes | memoryview] = []
        while size > 0:
            if not self._piece:
                if (piece := next(self._pieces, None)) is None:
                    found.append(self._rest.read(size) if self._rest else b"")
                    break
                self._piece = memoryview(piece)
            found.append(self._piece[:size])
            self._piece = self._piece[size:]
            size -= len(found[-1])
        return b"".join(found)
