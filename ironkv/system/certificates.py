"""TLS certificates in use: reloads them when their files change, and knows when they expire.

A process gives `Certificates` a function that builds its `ssl.SSLContext` objects, and calls `watch` once its
ports are open. From then on, renewed files are used for new connections without a restart. If the new files
are invalid, the old contexts stay in use.

The files are polled every second, because file system notifications miss the swap of a symbolic link by which
Kubernetes renews a Secret. A separate thread polls and loads the files. They may be on a network file system,
and the event loop must keep serving clients if that file system hangs.
"""

import asyncio
import contextlib
import logging
import os
import ssl
import threading
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Final, NamedTuple

from ironkv.system import clock, x509
from ironkv.system.tls import Files, Rejection, TlsError, peer_rejection
from ironkv.system.user_input import read_utf8

log = logging.getLogger(__name__)

CHECK_S: Final = 1.0
RETRY_CHECKS: Final = 10
"""Number of checks after which rejected files are tried again. A certificate may have become valid."""
HANGING_S: Final = 5.0
"""Seconds after which a check that has not returned is reported as an error."""

type Action = Callable[[], None]


class Validity(NamedTuple):
    """Period in which a certificate is valid, as Unix times in seconds."""

    not_before: int
    not_after: int


class ContextSource(NamedTuple):
    """One TLS context of a program that takes its files from the command line."""

    files: Files
    make: Callable[[], ssl.SSLContext]
    """Function that reads the files and returns a new context. It raises TlsError."""
    options: Mapping[str, str]
    """Option that stands for each setting in error messages, such as `--cert` for `tls.cert_file`."""


class _Loaded(NamedTuple):
    """Files that have passed all checks, and are ready for use."""

    files: Files
    versions: list[object]
    validity: dict[str, Validity]
    rejection: Rejection | None
    install: Action


class Certificates:
    """Certificates, keys and authorities of one process, or of one side of a proxy."""

    def __init__(
        self,
        files: Callable[[], Files],
        prepare: Callable[[Files], Action],
        *,
        names: Sequence[str] = (),
        options: Mapping[str, str] | None = None,
    ) -> None:
        """Record the current state of the files, without loading them.

        Create this object before building the first TLS contexts, so that a change in between is not missed.

        - `files` returns the paths that are currently configured.
        - `prepare` builds new contexts from the files, or raises TlsError, and must be safe to call from any
          thread. It returns a function that switches to the new contexts, which is called in the event loop.
        - `names` are a node's id and host name. If given, new certificates are checked as the node's peers
          would check them, and must be issued for one of these names.
        - `options` maps names of settings to the command-line options that error messages should show
          instead.
        """
        self._files = files
        self._prepare = prepare
        self._names = names
        self._options = options or {}
        self._loaded = _versions(files())
        """Versions of the files that were last loaded or refused."""
        self._seen = self._loaded
        """Versions of the files at the last check."""
        self._checks = 0
        self._check_began_s: float | None = None
        self._reload_requested = threading.Event()
        self._is_closed = False
        self._error = ""
        self.validity: dict[str, Validity] = {}
        """Validity of the `certificate` in use, and of the `client_certificate` and `authority`, if any."""
        self.rejection: Rejection | None = None
        """Reason why the other nodes would reject the certificates in use."""
        with contextlib.suppress(TlsError):  # building the first contexts reports this
            self._note_validity(files(), _validity(files()))
            self._note_rejection(self._rejection_of(files()))

    @property
    def error(self) -> str:
        """Reason why the present files are not in use; empty if they are."""
        began_s = self._check_began_s
        if began_s is not None and (waited_s := clock.boot_s() - began_s) > HANGING_S:
            return f"reading the TLS files has been hanging for {waited_s:.0f} s. Check their file system"
        return self._error

    def watch(self) -> None:
        """Check the files every second, until `close`. Call this in the event loop."""
        loop = asyncio.get_running_loop()

        def run_in_loop(action: Action) -> None:
            with contextlib.suppress(RuntimeError):  # the event loop has been closed
                loop.call_soon_threadsafe(action)

        def run() -> None:
            while True:
                self._reload_requested.wait(CHECK_S)
                if self._is_closed:
                    return
                self._check_began_s = clock.boot_s()
                try:
                    self.check(run_in_loop)
                except Exception as error:  # without this thread, the certificate would expire
                    failure = {"message": "cannot check the TLS files", "exception": error}
                    run_in_loop(partial(loop.call_exception_handler, failure))
                self._check_began_s = None

        threading.Thread(target=run, name="certificates", daemon=True).start()

    def close(self) -> None:
        self._is_closed = True
        self._reload_requested.set()

    def request_reload(self) -> None:
        """Have the files loaded now even if they have not changed, and log the result. SIGHUP does this."""
        self._error = ""
        self._reload_requested.set()

    def check(self, run_in_loop: Callable[[Action], None]) -> None:
        """Poll the files once, and load them if they have changed or a reload was requested.

        Changed files are only loaded once two polls in a row have found them the same, because another
        program may still be writing them.

        This method can block on the file system, so it runs in the polling thread. The switch to the new
        certificates must happen in the event loop. So the method hands that step to `run_in_loop`, as a
        function. If the files are invalid, it hands over a function that records the error instead.
        """
        is_requested = self._reload_requested.is_set()
        if is_requested:
            self._reload_requested.clear()
        files = self._files()
        before = self._seen
        self._seen = _versions(files)
        self._checks += 1
        retries = self._error and self._checks % RETRY_CHECKS == 0
        if is_requested or (self._seen == before and (self._seen != self._loaded or retries)):
            try:
                run_in_loop(partial(self._use, self._load(files)))
            except TlsError as error:
                run_in_loop(partial(self._refuse, self._seen, str(error)))

    def reload(self) -> None:
        """Load the files now and use them for new connections. CONFIG SET calls this. It may block.

        Raises TlsError if the files are invalid, and the old certificates then stay in use.
        """
        self._use(self._load(self._files()))

    def _load(self, files: Files) -> _Loaded:
        """Read and check the files, without changing this object. Raises TlsError."""
        versions = _versions(files)
        validity = _validity(files)
        for name, setting, path in _own_certificates(files):
            own = validity.get(name)
            if own and not own.not_before <= clock.wall_s() <= own.not_after:
                period = f"{_shown(own.not_before)} to {_shown(own.not_after)}"
                raise TlsError(f"{setting} {path} is only valid from {period}")
        rejection = self._rejection_of(files)
        # Files that are no worse than those in use are accepted. For example, the peers may know this node by
        # another name than its own settings do, and then no certificate would ever pass.
        in_use = self.rejection
        if rejection and (in_use is None or (rejection.is_certain and not in_use.is_certain)):
            raise TlsError(rejection.text)
        return _Loaded(files, versions, validity, rejection, self._prepare(files))

    def _rejection_of(self, files: Files) -> Rejection | None:
        return peer_rejection(files, *self._names) if self._names else None

    def _use(self, loaded: _Loaded) -> None:
        # CONFIG SET has named other files in the meantime.
        if self._is_closed or loaded.files != self._files():
            return
        loaded.install()
        self._loaded = loaded.versions
        self._note_validity(loaded.files, loaded.validity)
        self._error = ""
        if own := loaded.validity.get("certificate"):
            log.info("certificates reloaded for new connections; valid until %s", _shown(own.not_after))
        else:
            log.info("certificates reloaded for new connections")
        self._note_rejection(loaded.rejection)

    def _refuse(self, versions: list[object], reason: str) -> None:
        for setting, option in self._options.items():
            reason = reason.replace(setting, option)
        if reason != self._error:
            log.error("keeping the old certificates: %s", reason)
        self._loaded = versions
        self._error = reason

    def _note_validity(self, files: Files, validity: dict[str, Validity]) -> None:
        self.validity = validity
        for name, setting, path in _own_certificates(files):
            if name not in validity:
                log.warning(
                    "cannot read when %s %s expires, because its encoding is not standard. No warning will "
                    "come before it expires, so have it issued again with a current version of OpenSSL",
                    self._options.get(setting, setting),
                    path,
                )

    def _note_rejection(self, rejection: Rejection | None) -> None:
        self.rejection = rejection
        if rejection is not None:
            log.log(logging.ERROR if rejection.is_certain else logging.WARNING, "%s", rejection.text)


def _versions(files: Files) -> list[object]:
    paths = files.certificate, files.key, files.authority, files.client_certificate, files.client_key
    return [_version(path) for path in paths]


def _version(path: str) -> object:
    """Return a value that changes with the file, or with the target of a link."""
    try:
        status = os.stat(path)
    except OSError, ValueError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def _own_certificates(files: Files) -> list[tuple[str, str, str]]:
    """Return (key in `Certificates.validity`, name of the setting, path) for each configured certificate."""
    both = [
        ("certificate", "tls.cert_file", files.certificate),
        ("client_certificate", "tls.client_cert_file", files.client_certificate),
    ]
    return [(name, setting, path) for name, setting, path in both if path]


def _validity(files: Files) -> dict[str, Validity]:
    """Return the validity of each readable certificate, and of the issuer that expires first.

    Raises TlsError if a file is missing or empty. OpenSSL decides later whether its content is usable.
    """
    chains = {name: _read(setting, path) for name, setting, path in _own_certificates(files)}
    found = {name: Validity(own.not_before, own.not_after) for name, (own, *_) in chains.items() if own}
    trusted = _read("tls.ca_cert_file", files.authority) if files.authority else []
    needed: list[x509.Certificate] = []
    for chain in chains.values():
        links = [*filter(None, chain)]
        if issuers := [each for each in trusted if each and any(own.names_as_issuer(each) for own in links)]:
            # A renewed authority keeps its name. An intermediate certificate may expire before it.
            needed += [max(issuers, key=lambda each: each.not_after), *filter(None, chain[1:])]
    if needed:
        first = min(needed, key=lambda each: each.not_after)
        found["authority"] = Validity(first.not_before, first.not_after)
    return found


def _read(setting: str, path: str) -> list[x509.Certificate | None]:
    try:
        found = x509.parse(read_utf8(path))
    except OSError as error:
        raise TlsError(f"{setting} {path}: {error.strerror}") from error
    if not found:
        raise TlsError(f"{setting} {path}: the file contains no certificate")
    return found


def _shown(seconds: int) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M} UTC"
