"""Bucket: a prefix in an object store, or a local directory, through obstore.

Each object is written by one plain request with its length, never in parts or chunks, and without conditions.
So every store that is compatible with S3 will do. Credentials come from the environment, never from the URL.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, unquote, urlsplit

from ironkv.admin.archive.encryption import optional
from ironkv.storage.flush import flush, sync_directory

SCHEMES: Final = ("s3", "gs", "az", "file")
ENDPOINTS: Final = ("AWS_ENDPOINT_URL", "AWS_ENDPOINT", "AZURE_STORAGE_ENDPOINT")
SMALL_BYTES: Final = 1 << 20
SMALL_TIMEOUT: Final = timedelta(seconds=20)
"""Time for a request of up to `SMALL_BYTES`. It ends the wait for a store that has stopped answering."""
LARGE_TIMEOUT: Final = timedelta(minutes=10)
RETRIES: Final = {
    "max_retries": 3,
    "retry_timeout": timedelta(seconds=10),
    "backoff": {"init_backoff": timedelta(milliseconds=100), "max_backoff": timedelta(seconds=1), "base": 2},
}
"""Few, because the uploader repeats a failed request itself, after it has logged the reason."""


class BucketError(OSError):
    """Error: a request to the store has failed. The subclasses give the exit status."""


class Unavailable(BucketError, TimeoutError):
    """Error: the store cannot be reached, or has an error."""


class Denied(BucketError, PermissionError):
    """Error: the store rejects the credentials, or they do not allow this."""


class Missing(BucketError, FileNotFoundError):
    """Error: an object or the bucket does not exist."""


def is_url(text: str) -> bool:
    return re.match("[a-z0-9]+://", text) is not None


def normalized(url: str) -> str:
    """Return the URL as the nodes know it. Raises ValueError, without the URL: it may hold a password."""
    parts = urlsplit(url)
    is_local = parts.scheme == "file"
    if parts.scheme not in SCHEMES or not is_url(url) or (not is_local and not parts.netloc):
        raise ValueError(
            "must be s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///PATH"
        )
    if is_local and (parts.netloc or not parts.path.strip("/")):
        raise ValueError("must name an absolute path, as in file:///backups/shop")
    if "@" in parts.netloc or parts.query or parts.fragment:
        raise ValueError("must not contain credentials or options: these come from environment variables")
    return f"{parts.scheme}://{parts.netloc}{quote(unquote(parts.path).rstrip('/'))}"


class Bucket:
    """Objects below a URL, by their relative names. All methods raise BucketError. Threads may share it."""

    def __init__(self, url: str, *, create: bool = False) -> None:
        """With `create`, make a missing directory. A bucket must exist."""
        self.url = normalized(url)
        self._library = optional("obstore")
        stores = optional("obstore.store")
        self._directory = Path(unquote(self.url.removeprefix("file://"))) if url.startswith("file:") else None
        with self._explained(""):
            if self._directory is None:
                self._small, self._large = (
                    stores.from_url(self.url, client_options=_options(timeout), retry_config=RETRIES)
                    for timeout in (SMALL_TIMEOUT, LARGE_TIMEOUT)
                )
                return
            if create and not self._directory.exists():
                self._directory.mkdir(parents=True, exist_ok=True)
                sync_directory(self._directory.parent)
            self._directory.stat()
            self._small = self._large = stores.LocalStore(self._directory)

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
                reason = "this system has no certificate authorities: install ca-certificates"
            text = f"{self.where(name)}: {' '.join(reason.split())}"
            if isinstance(error, FileNotFoundError | errors.NotFoundError) or "404 Not Found" in reason:
                raise Missing(text) from None
            denials = PermissionError | errors.PermissionDeniedError | errors.UnauthenticatedError
            is_denied = isinstance(error, denials) or "403 Forbidden" in reason
            raise (Denied if is_denied else Unavailable)(text) from None

    def sizes(self) -> dict[str, int]:
        """Return the sizes of all objects in bytes."""
        with self._explained(""):
            if self._directory is None:
                found = self._library.list(self._small).collect()
            else:  # it may be a mount point, whose lost+found only root can read
                found = []
                for each in self._directory.iterdir():
                    if each.name != "lost+found" and each.is_dir():
                        found += self._library.list(self._small, each.name).collect()
                    elif each.is_file() and "#" not in each.name:  # obstore's name for an unfinished file
                        found.append({"path": each.name, "size": each.stat().st_size})
            return {each["path"]: each["size"] for each in found}

    def get(self, name: str, size: int = 0) -> bytes:
        """Return an object. `size` is its expected size, which decides how long that may take."""
        with self._explained(name):
            return bytes(self._library.get(self._store_for(size), name).bytes())

    def put(self, name: str, data: bytes) -> None:
        """Store an object atomically and durably."""
        with self._explained(name):
            self._library.put(self._store_for(len(data)), name, data, use_multipart=False)
            if self._directory is not None:  # obstore does not flush
                file = self._directory / name
                with suppress(FileNotFoundError), file.open("rb") as written:  # another uploader merges
                    flush(written.fileno())
                for directory in Path(name).parents:
                    sync_directory(self._directory / directory)

    def delete(self, name: str) -> None:
        with suppress(Missing), self._explained(name):
            self._library.delete(self._small, name)

    def _store_for(self, size: int) -> Any:
        return self._small if size <= SMALL_BYTES else self._large


def _options(timeout: timedelta) -> dict[str, Any]:
    """Return the options of the HTTP client. An endpoint that the operator wrote with http:// is allowed."""
    endpoints = [os.environ.get(name, "") for name in ENDPOINTS]
    return {"timeout": timeout} | (
        {"allow_http": True} if any(e.startswith("http://") for e in endpoints) else {}
    )
