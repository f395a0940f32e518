"""CONFIG REWRITE: writes the settings that CONFIG SET changed to the node's configuration file.

Comments, order and notation of everything else in the file stay as they are. A redis.conf stays a file that
Redis can read.
"""

import errno
import os
import re
import tomllib
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

import tomlkit
from tomlkit.exceptions import TOMLKitError

from ironkv.config import redis_conf
from ironkv.config.directives import PATHS, Translation, canonical
from ironkv.config.parameters import PARAMETERS, OutputBufferLimits
from ironkv.config.redis_conf import Directive
from ironkv.config.settings import ConfigError, Settings
from ironkv.errors import CommandError
from ironkv.storage.directory import replacing
from ironkv.system.user_input import read_utf8

NOT_WRITABLE: Final = (errno.EACCES, errno.EPERM, errno.EROFS, errno.EBUSY)
"""Errors for a file that the node may not replace. A file that is mounted into a container gives EBUSY."""


def rewrite(name: str, settings: Settings, keys: Iterable[str]) -> None:
    """Write the present values of some settings (`section.key`) to a file atomically.

    Raises CommandError; the file is then unchanged.
    """
    path = Path(name).resolve()  # replace the file, not a symbolic link to it
    try:
        before = read_utf8(path)
        is_toml = not redis_conf.is_redis_conf(name, before)
        if is_toml:
            after = rewritten(before.decode(), {key: settings.value(key) for key in keys}).encode()
        else:
            after = rewritten_redis_conf(name, before, settings, keys)
        if after == before:
            return
        with replacing(path) as out:
            out.write(after)
            _as_it_was(path, out.fileno(), 0o600 if is_toml else 0o777)
    except ConfigError as error:
        raise CommandError(f"ERR Rewriting config file: {error}") from None
    except OSError as error:
        if error.errno in NOT_WRITABLE:
            raise CommandError(
                f"ERR Rewriting config file: {error.strerror}. This node cannot replace {path}. To keep the "
                "changes of CONFIG SET after a restart, edit that file yourself"
            ) from None
        raise CommandError(f"ERR Rewriting config file: {error.strerror}") from None
    except (TOMLKitError, tomllib.TOMLDecodeError, UnicodeDecodeError) as error:
        raise CommandError(f"ERR Rewriting config file: the file is not valid TOML: {error}") from None


def rewritten(text: str, changes: Mapping[str, Any]) -> str:
    """Return the TOML text with these settings. Raises TOMLKitError."""
    document = tomlkit.parse(text)
    for key, value in changes.items():
        section, _, name = key.partition(".")
        if section not in document:
            document[section] = tomlkit.table()
        table: Any = document[section]
        table[name] = value
    return tomlkit.dumps(document)


def rewritten_redis_conf(name: str, data: bytes, settings: Settings, keys: Iterable[str]) -> bytes:
    """Return the redis.conf content `data`, updated with the current values of the settings `keys`.

    `name` is the file's path. For each setting, the last line that sets it is replaced. If that line is in an
    included file, or if there is none, a new line is appended, which overrides any earlier one. Raises
    ConfigError.
    """
    changes = Translation(redis_conf.read(name, data)).changes
    lines = re.sub(rb"\r(?!\n)", b"\n", data).split(b"\n")  # numbered as by `redis_conf.read`
    added = dict[bytes, None]()
    end = b"\r" if lines[0].endswith(b"\r") else b""
    for key in keys:
        old = next((each for each in reversed(changes) if key in changes[each]), None)
        new = _line_for(key, settings, old)
        if old is not None and old.file == name and len(old.words) <= 4:  # not several classes of clients
            lines[old.line - 1] = new + end
        else:
            added[new + end] = None
    if added:
        lines[len(lines) - (not lines[-1]) :] = [*added, b""]
    return b"\n".join(lines)


def _line_for(key: str, settings: Settings, old: Directive | None) -> bytes:
    """Return the directive for a setting, under the name that the file already uses. Raises ConfigError."""
    value = settings.value(key)
    if old is not None and old.name == key:
        return redis_conf.line_of(key, str(value))
    if key in OutputBufferLimits.PUBSUB:
        limits = (str(settings.value(each)) for each in OutputBufferLimits.PUBSUB)
        return redis_conf.line_of("client-output-buffer-limit", "pubsub", *limits)
    if key == "limits.client_output_buffer_limit":
        return redis_conf.line_of("client-output-buffer-limit", "normal", str(value), "0", "0")
    if key == "server.requirepass":
        return redis_conf.line_of("requirepass", value)
    if key == "tls.min_version":
        return redis_conf.line_of("tls-protocols", " ".join(dict.fromkeys((value, "TLSv1.3"))))
    name = old.name if old else next(name for name, each in PARAMETERS.items() if each.key == key)
    if old is None and ("." in name or name.startswith("commandlog-")):
        raise ConfigError(
            f"{key} cannot be stored in a redis.conf file; convert the file to TOML with `ironkv config "
            "convert`"
        )
    text = PARAMETERS[canonical(name)].read(settings)
    return redis_conf.line_of(name, os.path.abspath(text) if text and name in PATHS else text)


def _as_it_was(path: Path, new: int, mode_max: int) -> None:
    """Keep owner, group and mode, but no permission that `mode_max` lacks."""
    was = os.stat(path)
    os.fchmod(new, was.st_mode & mode_max)
    if (was.st_uid, was.st_gid) != (os.geteuid(), os.getegid()):
        os.fchown(new, was.st_uid, was.st_gid)
