"""Settings in environment variables: IRONKV_SERVER_PORT is server.port, and IRONKV_LOG is log.level.

Other programs also have variables that begin with IRONKV_, such as the tools' IRONKV_PASSWORD, so a node
ignores the names that it does not know. But it refuses a setting under a wrong name: a node that ignored
IRONKV_REQUIREPASS would be open to everybody.
"""

import difflib
import json
import re
from collections.abc import Mapping
from typing import Final

from ironkv.config.directives import FLAGS
from ironkv.config.parameters import PARAMETERS
from ironkv.config.settings import USER_PASSWORD, Settings
from ironkv.config.validation import Layer, either, fields, keys, nest
from ironkv.system.user_input import parse_float

_INJECTED: Final = re.compile(
    r"\w+_(SERVICE_(HOST|PORT)\w*=|PORT_\d+_(TCP|UDP|SCTP)\w*=|PORT=(tcp|udp|sctp)://|NAME=/|ENV_\w+=)"
)
"""Matches the variables that Kubernetes sets for each Service and Docker for each link, as `NAME=value`.

For a Service named `ironkv-http`, one of these is IRONKV_HTTP_PORT, which must not be taken for a setting.
"""


def _own_variables(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that may be meant for this node. Empty variables count as unset."""
    return {
        variable: text
        for variable, text in sorted(environ.items(), reverse=True)  # IRONKV_LOG beats IRONKV_LOG_LEVEL
        if variable.startswith("IRONKV_") and text and not _INJECTED.match(f"{variable}={text}")
    }


def read(environ: Mapping[str, str]) -> tuple[Layer, list[str]]:
    """Return the settings in the environment, and a message for each variable that has a wrong name."""
    given: dict[str, object] = {}
    sources: dict[str, str] = {}
    problems = []
    known = [*keys(Settings)]
    for variable, text in _own_variables(environ).items():
        rest = variable.removeprefix("IRONKV_").lower()
        section, _, name = ("log_level" if rest == "log" else rest).partition("_")
        key = f"{section}.{name}"
        if key not in known and rest not in fields(Settings) and (meant := _settings_named(rest, known)):
            right = either([f"IRONKV_{each.replace('.', '_').upper()}" for each in meant])
            problems.append(f"{variable}: no such setting; name it {right}, or unset it for this node")
        elif section in fields(Settings) or _has_misspelled_section(section, name):
            given[key], sources[key] = text, variable
            sources[section] = variable  # for the message about an unknown section
    if "cluster.nodes" in given:
        given["cluster.nodes"] = _json(str(given["cluster.nodes"]))
    return Layer(nest(given), sources), problems


def user_passwords(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that hold the password of a user, such as IRONKV_USER_PASSWORD_SHOP."""
    # A user may have any name, such as `service-portal`, so `_INJECTED` must not filter these.
    return {name: text for name, text in environ.items() if name.startswith(USER_PASSWORD) and text}


def _settings_named(name: str, known: list[str]) -> list[str]:
    """Return the settings that have exactly this name within their section, in Redis, or as a flag."""
    flag = name.replace("_", "-")
    if flag in PARAMETERS or flag in FLAGS:
        return [FLAGS.get(flag) or PARAMETERS[flag].key]
    return [key for key in known if key.partition(".")[2] == name]


def _has_misspelled_section(section: str, name: str) -> bool:
    """Return whether a variable would be a setting but for a slip in the section, as in IRONKV_SEVER_PORT."""
    having = [each for each, field in fields(Settings).items() if name in fields(field.type)]
    return bool(difflib.get_close_matches(section, having, 1, 0.75))


def _json(text: str) -> object:
    try:
        return json.loads(text, parse_float=parse_float)
    except ValueError:
        return text
