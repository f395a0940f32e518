"""Validation of settings against their declared types, with one line of text about each invalid setting.

    server.port = 70000 (--port): must be an integer from 1 to 65535
    raft.heartbeet_ms (config/node1.toml): no such setting; did you mean raft.heartbeat_ms?

The allowed values come from the declared type, so a message cannot contradict the check.
"""

import difflib
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from types import NoneType
from typing import Annotated, Any, Final, Literal, NamedTuple, get_args, get_origin

import msgspec
from msgspec import Meta, Struct, StructMeta
from msgspec.structs import FieldInfo

from ironkv.config.sizes import parse_size, size_text
from ironkv.system.redaction import without_secrets
from ironkv.system.user_input import InputError, expanded

Tree = dict[str, Any]
"""Sections and their keys, as parsed from TOML."""
Path = tuple[str | int, ...]
"""Position of a value in a tree: `("cluster", "nodes", 0, "port")`."""

IS_SIZE: Final = Meta(title="size")
"""Annotation of an integer that holds a number of bytes, which may be given with a unit: `512mb`."""
IS_PATH: Final = Meta(title="path")
"""Annotation of a string that names a file or a directory, which may begin with `~`."""
IS_EXACT: Final = Meta(title="exact")
"""Annotation of a string in which white space at the ends counts, such as a password."""
WORDS: Final = {
    **dict.fromkeys(("0", "off", "f", "false", "n", "no"), False),
    **dict.fromkeys(("1", "on", "t", "true", "y", "yes"), True),
}
"""Texts for boolean values."""

DEFAULT: Final = "default"
"""Source of values that were not set."""
PREVIOUS_SECRETS: Final = ("cluster.previous_secret", "http.previous_token", "server.previous_requirepass")
"""Settings that keep an old secret valid during a rotation."""
SECRETS: Final = frozenset(
    {"cluster.secret", "http.token", "server.requirepass", "server.users", "node.override", *PREVIOUS_SECRETS}
)
"""Settings whose values do not appear in messages."""


class Layer(NamedTuple):
    """The settings from one source, such as the command line, the environment or a file."""

    tree: Tree
    sources: Mapping[str, str]
    """The flag or environment variable that set each setting, by `section.key`."""
    otherwise: str = ""
    """Name of the source of the settings that are not in `sources`, such as the file's path."""


def source_of(path: Path, layers: Sequence[Layer]) -> str:
    """Return the flag, variable or file that set a value. `layers` is ordered by falling precedence."""
    for layer in layers:
        if value_at(layer.tree, path[:2]) is not None:
            return layer.sources.get(dotted(path[:2])) or layer.otherwise
    return DEFAULT


class Problem(NamedTuple):
    """An invalid setting, and what is wrong with it."""

    path: Path
    text: str
    value: object = None
    """Value for the message; None: it shows none."""

    def source(self, layers: Sequence[Layer]) -> str:
        """Return the name of the source that set the value."""
        return source_of(self.path, layers)

    def message(self, layers: Sequence[Layer]) -> str:
        """Return the line about this problem."""
        key = dotted(self.path)
        value = ""
        if self.value is not None:
            shown = without_secrets(json.dumps(self.value, ensure_ascii=False, default=str))
            value = " = " + ("***" if self.value and key in SECRETS else shown)
        return f"{without_secrets(key)}{value} ({without_secrets(self.source(layers))}): {self.text}"


class Validator:
    """Converts values to their declared types and collects all problems."""

    def __init__(self, root: type[Struct]) -> None:
        self.problems: list[Problem] = []
        self._root = root

    def convert(self, value: Any, kind: Any, path: Path = ()) -> Any:
        """Return a value as the type `kind`. The result is useless if there are problems."""
        if NoneType in get_args(kind):
            kind = get_args(kind)[0]  # None stands for a value that is not set, so it never gets here
        plain = _plain(kind)
        if isinstance(plain, StructMeta) and isinstance(value, dict):
            return self._convert_table(value, plain, path)
        if get_origin(plain) is list and isinstance(value, list):
            (item,) = get_args(plain)
            return [self.convert(each, item, (*path, place)) for place, each in enumerate(value)]
        try:
            return msgspec.convert(_parsed(value, kind), kind, strict=False)
        except UnicodeError:  # the bytes of an option or a variable, such as a file name in Latin-1
            self.problems.append(Problem(path, "must be valid UTF-8", value))
        except InputError as error:
            self.problems.append(Problem(path, str(error), value))
        except ValueError:
            self.problems.append(Problem(path, f"must be {_allowed(kind, path)}{_cause(value, kind)}", value))

    def _convert_table(self, table: Tree, kind: Any, path: Path) -> Any:
        known = fields(kind)
        values = {}
        for name, field in known.items():
            place = (*path, name)
            if table.get(name) is not None:
                values[name] = self.convert(table[name], field.type, place)
            elif field.required:
                self.problems.append(Problem(place, f"missing; must be {_allowed(field.type, place)}"))
        for name in [name for name in table if name not in known]:
            hint = self._hint(path, name, list(known))
            self.problems.append(Problem((*path, name), f"no such setting; {hint}"))
        return None if self.problems else kind(**values)

    def _hint(self, above: Path, name: str, known: Sequence[str]) -> str:
        """Suggest the key that was probably meant, or list the known keys."""
        if near := difflib.get_close_matches(name, known, 1):
            return f"did you mean {dotted((*above, near[0]))}?"
        for key in keys(self._root):
            if key.endswith(f".{name}"):
                return f"did you mean {key}?"
        return f"known {'settings' if above else 'sections'} are {', '.join(known)}"


def _parsed(value: object, kind: Any) -> object:
    """Return the value that a text stands for. Raises ValueError."""
    if not isinstance(value, str):
        return value
    text = value if IS_EXACT in get_args(kind) else value.strip()
    text.encode()  # raises UnicodeError if an option or a variable of the environment is not UTF-8
    if IS_PATH in get_args(kind):
        return expanded(text)
    if IS_SIZE in get_args(kind):
        return parse_size(text)
    if _plain(kind) is int:
        return int(text.removesuffix(".0"))
    return WORDS.get(text.lower(), text) if _plain(kind) is bool else text


def _cause(value: object, kind: Any) -> str:
    """Return the end of the message about a refused number, if the allowed range does not explain it."""
    if _plain(kind) is not int:
        return ""
    if re.search(r"\d[.,' ]\d{3}(?!\d)", str(value)):
        return ", without thousands separators"
    if IS_SIZE not in get_args(kind):
        return ""
    try:
        size = parse_size(str(value).strip())
    except ValueError:
        return ', such as "512mb" or "1.5GiB"'
    return f"; {size} bytes are too small to work" if size < constraint(kind, "ge") else ""


def _allowed(kind: Any, path: Path) -> str:
    """Describe the allowed values of a type."""
    plain = _plain(kind)
    if described := constraint(kind, "description"):
        return str(described)
    if isinstance(plain, StructMeta):
        return f"a table: [{path[0]}]" if len(path) == 1 else f"a table with {', '.join(fields(plain))}"
    if get_origin(plain) is Literal:
        return either([f'"{choice}"' for choice in get_args(plain)])
    if plain is not int:
        return "true or false" if plain is bool else "a string"
    low = constraint(kind, "ge")
    high = constraint(kind, "le")
    if IS_SIZE in get_args(kind):
        return f"a size from {size_text(low)} to {size_text(high)}"
    return f"an integer from {low} to {high}"


def _plain(kind: Any) -> Any:
    """Return a type without its constraints."""
    return get_args(kind)[0] if get_origin(kind) is Annotated else kind


def constraint(kind: Any, name: str) -> Any:
    """Return a constraint of a type, such as `le`; None if it has none."""
    return next((found for item in get_args(kind) if (found := getattr(item, name, None)) is not None), None)


@cache
def fields(table: Any) -> dict[str, FieldInfo]:
    """Return the fields of a table by name."""
    return {field.name: field for field in msgspec.structs.fields(table)}


def keys(root: type[Struct]) -> Iterator[str]:
    """Yield all settings: `node.id`, `node.data_dir` and so on."""
    for section, field in fields(root).items():
        yield from (f"{section}.{name}" for name in fields(field.type))


def dotted(path: Path) -> str:
    """Return a path as text: `cluster.nodes.0.port`."""
    return ".".join(map(str, path))


def value_at(tree: Any, path: Path) -> Any:
    """Return the value at `path`, None if there is none."""
    for part in path:
        try:
            tree = tree[part]
        except KeyError, IndexError, TypeError:
            return None
    return tree


def nest(flat: Mapping[str, object]) -> Tree:
    """Return the tree of settings that are given as `section.key`."""
    nested: Tree = {}
    for key, value in flat.items():
        section, _, name = key.partition(".")
        nested.setdefault(section, {})[name] = value
    return nested


def merge(into: Tree, layer: Tree) -> None:
    """Replace the settings of a tree by those that `layer` has."""
    for section, values in layer.items():
        before = into.get(section)
        if isinstance(values, dict):
            into[section] = {**before, **values} if isinstance(before, dict) else dict(values)
        else:
            into[section] = values


def either(choices: Sequence[str]) -> str:
    """Join words: `a, b or c`."""
    return f"{', '.join(choices[:-1])} or {choices[-1]}" if len(choices) > 1 else choices[0]
