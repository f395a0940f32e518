"""Certificates in use: loads them again when their files change, and knows when they expire.

A server gives `Certificates` a function that builds its contexts and passes them to `tls.Port.renew`. It
calls `watch` once its ports are open. Files that are not valid change nothing: the old contexts stay in use.

The files are polled, because notifications miss the swap of a symbolic link by which Kubernetes renews a
Secret.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple

from ironkv.system import clock, x509
from ironkv.system.tls import Files, TlsError, peer_rejection

log = logging.getLogger(__name__)

CHECK_S: Final = 1.0
RETRY_CHECKS: Final = 10
"""Checks after which refused files are tried again: a certificate may not have been valid yet."""


class Validity(NamedTuple):
    """Period in which a certificate is valid, as Unix times in seconds."""

    not_before: int
    not_after: int


class Certificates:
    """Certificate, key and authorities of one process."""

    def __init__(
        self, files: Callable[[], Files], install: Callable[[], None], *, names: Sequence[str] = ()
    ) -> None:
        """Note the state of the files. Create this object before the first contexts, to miss no change.

        `install` builds all contexts from `files()` and puts them to use, or raises TlsError and changes
        none. With `names`, peers verify the certificate with the same authorities, and expect one of these.
        """
        self._files = files
        self._install = install
        self._names = names
        self._loaded = self._seen = self._versions()
        self._checks = 0
        self._task: asyncio.Task[None] | None = None
        self.error = ""
        """Reason why the present files are not in use; empty if they are."""
        try:
            self.validity = _validity(files())
            """Validity of the `certificate` in use, and of its `authority` if the files contain that."""
            # If even the first files fail this check, the peers must use other authorities or names. Skip the
            # check then, or no reload could ever succeed.
            if names and peer_rejection(files(), *names):
                self._names = ()
        except TlsError:  # building the first contexts reports this
            self.validity = {}

    def watch(self) -> None:
        """Call `check` every second in the running event loop, until `close`."""

        async def run() -> None:
            while True:
                await asyncio.sleep(CHECK_S)
                self.check()

        self._task = asyncio.create_task(run())

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def check(self) -> None:
        """Load changed files, once they have stayed the same since the last check: a writer may be midway."""
        before = self._seen
        self._seen = self._versions()
        self._checks += 1
        retries = self.error and self._checks % RETRY_CHECKS == 0
        if self._seen == before and (self._seen != self._loaded or retries):
            self.try_reload()

    def try_reload(self) -> None:
        """Call `reload`, and log a failure in place of raising it."""
        try:
            self.reload()
        except TlsError as error:
            if str(error) != self.error:
                log.error("keeping the old certificates: %s", error)
            self._loaded, self.error = self._seen, str(error)

    def reload(self) -> None:
        """Use the present files for new connections. Raises TlsError; the old ones then stay in use."""
        files = self._files()
        versions = self._versions()
        validity = _validity(files)
        own = validity["certificate"]
        now = clock.wall_s()
        if not own.not_before <= now <= own.not_after:
            period = f"{_shown(own.not_before)} to {_shown(own.not_after)}"
            raise TlsError(f"tls.cert_file {files.certificate} is only valid from {period}")
        if self._names and (why := peer_rejection(files, *self._names)):
            raise TlsError(
                f"the other nodes would reject tls.cert_file {files.certificate}: {why}. It must be valid "
                "for this node as a server and as a client, and tls.ca_cert_file must contain its issuer"
            )
        self._install()
        self._loaded = versions
        self.validity = validity
        self.error = ""
        log.info("certificates reloaded for new connections; valid until %s", _shown(own.not_after))

    def _versions(self) -> list[object]:
        files = self._files()
        return [_version(path) for path in (files.certificate, files.key, files.authority)]


def _version(path: str) -> object:
    """Return a value that changes with the file, or with the target of a link."""
    try:
        status = os.stat(path)
    except (OSError, ValueError):
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def _validity(files: Files) -> dict[str, Validity]:
    """Return the validity of the certificate, and that of its issuer among the authorities."""
    chain = _read("tls.cert_file", files.certificate)
    found = {"certificate": Validity(chain[0].not_before, chain[0].not_after)}
    trusted = _read("tls.ca_cert_file", files.authority) if files.authority else []
    names = {each.issuer for each in chain}
    if issuers := [each for each in trusted if each.subject in names]:
        # A renewed authority keeps its name. An intermediate certificate may end before it.
        newest = max(issuers, key=lambda each: each.not_after)
        first = min([newest, *chain[1:]], key=lambda each: each.not_after)
        found["authority"] = Validity(first.not_before, first.not_after)
    return found


def _read(setting: str, path: str) -> list[x509.Certificate]:
    try:
        found = x509.parse(Path(path).read_bytes())
    except OSError as error:
        raise TlsError(f"{setting} {path}: {error.strerror}") from error
    except ValueError as error:
        raise TlsError(f"{setting} {path}: a certificate cannot be read") from error
    if not found:
        raise TlsError(f"{setting} {path}: the file contains no certificate")
    return found


def _shown(seconds: int) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M} UTC"
