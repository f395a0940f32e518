"""Reads and writes objects below a URL, in an object store or a local directory, through the library obstore.

Each object is written by a single plain request. Multipart uploads, chunked encoding and conditional writes
are never required, so any S3-compatible store works. Credentials come from the environment, never from the
URL.
"""

import re
import secrets
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

from ironkv.config.archive_url import normalized
from ironkv.modules.archive.store.encryption import optional
from ironkv.modules.archive.store.store_variables import allows_http, variables_problem
from ironkv.storage.flush import flush, sync_directory, sync_own_name
from ironkv.system.file_status import exists, is_dir, is_file

SILENCE_TIMEOUT: Final = timedelta(seconds=20)
"""Time without any data after which a download fails. A download that makes progress may take any time."""
SMALL_BYTES: Final = 1 << 20
SMALL_TIMEOUT: Final = timedelta(seconds=20)
"""First timeout of an upload of up to `SMALL_BYTES`, so that a store which hangs is noticed soon."""
LARGE_TIMEOUT: Final = timedelta(minutes=10)
SLOWEST_BYTES_PER_S: Final = 1_000
"""Throughput at which the timeout of an upload stops growing."""
CONNECT_TIMEOUT: Final = timedelta(seconds=15)
"""Timeout for a new connection. It includes the DNS lookup, which takes 5 s for each silent name server."""
RETRIES: Final = {
    "max_retries": 3,
    "retry_timeout": timedelta(seconds=10),
    "backoff": {"init_backoff": timedelta(milliseconds=100), "max_backoff": timedelta(seconds=1), "base": 2},
}
"""Retries within obstore. They are few, because the uploader logs a failure and then retries it itself."""
_find_refusal_of_conditions: Final = re.compile(r"status code: (400|403|405|501) (?!.*RequestTimeout)").search
"""Finds the error of a store without conditional writes."""


class BucketError(OSError):
    """Error: a request to the store has failed. The subclasses give the exit status."""


class Unavailable(BucketError, TimeoutError):
    """Error: the store cannot be reached, or has an error."""


class Denied(BucketError, PermissionError):
    """Error: the store rejects the credentials, or they do not allow this."""


class Missing(BucketError, FileNotFoundError):
    """Error: an object or the bucket does not exist."""


class Bucket:
    """Objects below a URL, by their relative names. All methods raise BucketError. Threads may share it."""

    def __init__(self, url: str, *, create: bool = False) -> None:
        """With `create`, make a missing directory. A bucket must exist."""
        self.url = normalized(url)
        self._creates = create
        self._library = optional("obstore")
        self._stores = optional("obstore.store")
        self._uploaders: dict[timedelta, Any] = {}
        """Stores for uploads, by their timeout, which obstore cannot set for a single request."""
        self._timeouts: Counter[int] = Counter()
        """Number of uploads that have timed out, by the bit length of their size."""
        self._directory = Path(unquote(self.url.removeprefix("file://"))) if url.startswith("file:") else None
        self._scheme = self.url.partition(":")[0]
        if self._directory is None and (problem := variables_problem(self._scheme)):
            raise BucketError(f"{self.url}: {problem}")
        with self._explained(""):
            if self._directory is None:
                self._store = self._connect(timeout=timedelta(days=1), read_timeout=SILENCE_TIMEOUT)
                return
            if create and not exists(self._directory):
                self._directory.mkdir(parents=True, exist_ok=True)
                sync_own_name(self._directory)
            self._directory.stat()
            self._store = self._stores.LocalStore(self._directory)

    def _connect(self, **timeouts: timedelta) -> Any:
        options: dict[str, object] = {"connect_timeout": CONNECT_TIMEOUT, **timeouts}
        if allows_http(self._scheme):
            options["allow_http"] = True
        return self._stores.from_url(self.url, client_options=options, retry_config=RETRIES)

    def where(self, name: str) -> str:
        """Return the URL of an object, for messages."""
        return f"{self.url}/{name}".rstrip("/")

    @contextmanager
    def _explained(self, name: str) -> Iterator[None]:
        errors = self._library.exceptions
        try:
            yield
        except (errors.BaseError, OSError, ValueError) as error:
            reason = getattr(error, "strerror", None) or str(error).partition("\n\nDebug source")[0]
            if "No CA certificates" in str(error):  # the reason itself only says "builder error"
                reason = "this system has no CA certificates: install ca-certificates"
            text = f"{self.where(name)}: {_for_display(reason)}"
            if isinstance(error, FileNotFoundError | errors.NotFoundError) or "404 Not Found" in reason:
                raise Missing(text) from None
            denials = PermissionError | errors.PermissionDeniedError | errors.UnauthenticatedError
            is_denied = isinstance(error, denials) or "403 Forbidden" in reason
            raise (Denied if is_denied else Unavailable)(text) from None
        except BaseException as error:
            if type(error).__name__ != "PanicException":  # a panic of Rust, whose class cannot be imported
                raise
            raise BucketError(
                f"{self.where(name)}: no request can be built: check the environment variables of the store "
                "for spaces and special characters"
            ) from None

    def sizes(self) -> dict[str, int]:
        """Return the sizes of all objects in bytes."""
        with self._explained(""):
            if self._directory is None:
                found = self._library.list(self._store).collect()
            elif self._creates and not exists(self._directory):  # it was deleted, and `put` makes it again
                found = []
            else:  # it may be a mount point, whose lost+found only root can read
                found = []
                for each in self._directory.iterdir():
                    if each.name != "lost+found" and is_dir(each):
                        found += self._library.list(self._store, each.name).collect()
                    elif is_file(each) and "#" not in each.name:  # obstore's name for an unfinished file
                        found.append({"path": each.name, "size": each.stat().st_size})
            return {each["path"]: each["size"] for each in found}

    def sizes_after(self, folder: str, start: str) -> dict[str, int]:
        """Return the sizes of those objects in a folder whose names within it sort after `start`."""
        with self._explained(folder):
            found = self._library.list(self._store, folder, offset=f"{folder}/{start}").collect()
        return {each["path"]: each["size"] for each in found}

    def version_of(self, name: str) -> str | None:
        """Return the store's ID for the current version of an object, if it has one."""
        with self._explained(name):
            version: str | None = self._library.head(self._store, name)["version"]
        return version

    @property
    def is_directory(self) -> bool:
        return self._directory is not None

    def modified_ms(self) -> dict[str, int]:
        """Return the Unix time at which each object was written, by the clock of the object store."""
        with self._explained(""):
            found = self._library.list(self._store).collect()
        return {each["path"]: int(each["last_modified"].timestamp() * 1000) for each in found}

    def get(self, name: str) -> bytes:
        with self._explained(name):
            return bytes(self._library.get(self._store, name).bytes())

    def put(self, name: str, data: bytes) -> None:
        """Store an object atomically and durably."""
        with self._explained(name):
            if self._directory is not None:
                _write_file(self._directory, name, data, may_replace=True)
                return
            with self._uploading(len(data)) as store:
                self._library.put(store, name, data, use_multipart=False)

    def create(self, name: str, data: bytes) -> None:
        """Store a small object only if it does not exist yet. Raises BucketError if it exists.

        Not every store supports this condition. Such a store either overwrites the object, or stores nothing,
        which raises no error here. So the caller must read the object to learn the result.
        """
        try:
            with self._explained(name), suppress(NotImplementedError):  # AWS_CONDITIONAL_PUT=disabled
                if self._directory is not None:
                    _write_file(self._directory, name, data, may_replace=False)
                else:
                    self._library.put(self._store, name, data, mode="create", use_multipart=False)
        except BucketError as error:
            if not _find_refusal_of_conditions(str(error)):
                raise

    def delete(self, name: str) -> None:
        with suppress(Missing), self._explained(name):
            self._library.delete(self._store, name)

    @contextmanager
    def _uploading(self, size: int) -> Iterator[Any]:
        """Yield the store for an upload of `size` bytes.

        obstore does not show the progress of an upload. So after each timeout, uploads of a similar size get
        twice the time, until one of them is fast again.
        """
        size_class = size.bit_length()
        first = SMALL_TIMEOUT if size <= SMALL_BYTES else LARGE_TIMEOUT
        timeout = first * 2 ** self._timeouts[size_class]
        if timeout not in self._uploaders:
            self._uploaders[timeout] = self._connect(timeout=timeout)
        began_s = time.monotonic()
        try:
            yield self._uploaders[timeout]
        except self._library.exceptions.BaseError:
            if timeout.total_seconds() <= min(time.monotonic() - began_s, size / SLOWEST_BYTES_PER_S):
                self._timeouts[size_class] += 1
            raise
        if time.monotonic() - began_s < first.total_seconds() / 2:
            self._timeouts[size_class] = 0


def _write_file(directory: Path, name: str, data: bytes, *, may_replace: bool) -> None:
    """Store an object in a directory, atomically and durably. Raises OSError.

    obstore would give the file its name without an fsync, so a power cut could leave an empty object. The
    temporary name ends in `#` and a number, because obstore leaves such names out of its listings.
    """
    file = directory / name
    file.parent.mkdir(parents=True, exist_ok=True)
    unfinished = file.with_name(f"{file.name}#{secrets.randbits(62)}")
    try:
        with unfinished.open("xb") as out:
            out.write(data)
            out.flush()
            flush(out.fileno())
        if may_replace:
            unfinished.rename(file)
        else:
            try:
                file.hardlink_to(unfinished)
            except OSError:
                if exists(file):
                    raise
                return  # the file system has no hard links, so nothing is stored (`Bucket.create`)
    finally:
        unfinished.unlink(missing_ok=True)
    for parent in Path(name).parents:
        sync_directory(directory / parent)


def _for_display(reason: str) -> str:
    """Return an error text of obstore as one line, without anything that may contain credentials.

    The nodes show the text in INFO. So this removes the query of a URL, which may have a token, and most of
    the store's XML reply, which may have the ID of the access key.
    """
    line = re.sub(r"(https?://[^\s?]+)\?\S+", r"\1", " ".join(reason.split()))
    text, is_xml, document = line.partition("<?xml")
    if not is_xml:
        return line
    return text + ": ".join(re.findall(r"<(?:Code|Message)>([^<]*)", document))
