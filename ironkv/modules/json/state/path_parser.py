"""Parser for JSON paths, in the dialect of RedisJSON 8.4.

    path         "$" selectors
    selectors    [name | "*"] { "." (name | "*") | ".." (name | "*" | bracket) | ["."] bracket }
    bracket      "[" ("*" | slice | integer {"," integer} | string {"," string} | "?" alternatives) "]"
    slice        [integer] ":" [integer] [":" [positive integer]]
    alternatives condition { ("&&" | "||") condition }
    condition    "(" alternatives ")" | operand [relation operand]
    operand      ("@" | "$") selectors | number | string | "true" | "false" | "null"

Spaces are allowed between any two tokens. A path that is not `$`, and does not begin with `$.` or `$[`, is a
*legacy* path. For example, the legacy paths `.a`, `a[0]` and `.` select the same as `$.a`, `$.a[0]` and `$`.

Every replica parses the paths of logged writes, so all replicas must accept the same grammar. A change of the
grammar therefore needs a new feature level, which takes effect only once all nodes are upgraded.

https://redis.io/docs/latest/develop/data-types/json/path/
"""

import re
from typing import Final

from ironkv.errors import CommandError, LimitExceeded
from ironkv.modules.json.state.nodes import Member
from ironkv.modules.json.state.paths import JsonPath
from ironkv.modules.json.state.selectors import (
    Alternatives,
    ArraySlice,
    Descent,
    Existence,
    FilterComparison,
    FilterCondition,
    FilterOperand,
    Named,
    PathFilter,
    Selector,
    Wildcard,
)
from ironkv.state.types.recent import recent

PATH_BYTES_MAX: Final = 64 << 10
NESTING_MAX: Final = 32
"""Maximum filters and parentheses within each other. Parsing and evaluating them is recursive."""
CACHED_BYTES_MAX: Final = 256
"""Bytes up to which a path is kept in the cache."""

_NAME: Final = re.compile(r"[-a-zA-Z0-9_`~+#%$^/:]+")
_INTEGER: Final = re.compile(r"-?(?:[1-9][0-9]{0,18}|0)")
_POSITIVE: Final = re.compile(r"[1-9][0-9]{0,18}")
_NUMBER: Final = re.compile(r"-?(?:[1-9][0-9]*|0)(?:\.[0-9]+)?")
_STRING: Final = re.compile(r""""(?:[^"\\]++|\\["\\])*"|'(?:[^'\\]++|\\['\\])*'""")
_RELATION: Final = re.compile(r"[<>=!]=|=~|[<>]")
_SPACES: Final = re.compile(r" *")
_unescape: Final = re.compile(r"\\(.)").sub
_CONSTANTS: Final = {"true": True, "false": False, "null": None}


def compile_path(text: bytes) -> JsonPath:
    """Return the compiled form of a path of either kind. Raises CommandError."""
    return _compile_cached(text) if len(text) <= CACHED_BYTES_MAX else _compile(text)


def _compile(text: bytes) -> JsonPath:
    if len(text) > PATH_BYTES_MAX:
        raise LimitExceeded(f"ERR a JSON path may have at most {PATH_BYTES_MAX} bytes")
    try:
        path = text.decode()
    except UnicodeDecodeError:
        raise CommandError("ERR a JSON path must be valid UTF-8") from None
    is_legacy = path != "$" and not path.startswith(("$.", "$["))
    if path == ".":
        path = "$"
    elif is_legacy:
        path = f"${path}" if path.startswith(".") else f"$.{path}"
    selectors = _PathParser(path).parse()
    steps: list[Member] = []
    for selector in selectors:
        if not isinstance(selector, Named) or len(selector.members) > 1:
            break
        steps.append(selector.members[0])
    return JsonPath(tuple(steps), selectors[len(steps) :], is_legacy)


_compile_cached: Final = recent(1_024)(_compile)


class _PathParser:
    """Recursive descent over one path. Each method reads the rule of its name."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 1  # behind the `$`
        self._nesting = 0

    def parse(self) -> tuple[Selector, ...]:
        selectors = self._selectors()
        if self._position < len(self._text):
            raise self._error("'.', '..' or '['")
        return selectors

    # -- tokens. Reading one also skips the spaces behind it.

    def _advance_to(self, position: int) -> None:
        spaces = _SPACES.match(self._text, position)
        assert spaces is not None
        self._position = spaces.end()

    def _take(self, token: str) -> bool:
        """Read a token if it comes next, and return whether it does."""
        if not self._text.startswith(token, self._position):
            return False
        self._advance_to(self._position + len(token))
        return True

    def _take_matching(self, pattern: re.Pattern[str]) -> str | None:
        found = pattern.match(self._text, self._position)
        if found is None:
            return None
        self._advance_to(found.end())
        return found[0]

    def _expect(self, token: str) -> None:
        if not self._take(token):
            raise self._error(f"'{token}'")

    def _error(self, expected: str) -> CommandError:
        return CommandError(f"ERR Error occurred at position {self._position}, expected {expected}")

    def _integer(self, pattern: re.Pattern[str] = _INTEGER) -> int | None:
        digits = self._take_matching(pattern)
        return None if digits is None else int(digits)

    def _string(self) -> str | None:
        quoted = self._take_matching(_STRING)
        return None if quoted is None else _unescape(r"\1", quoted[1:-1])

    # -- selectors

    def _selectors(self) -> tuple[Selector, ...]:
        first = self._name_or_wildcard()
        selectors = [] if first is None else [first]
        while True:
            if self._take(".."):
                selectors.append(Descent())
            elif not self._take(".") and not self._text.startswith("[", self._position):
                return tuple(selectors)
            selector = self._bracket() if self._take("[") else self._name_or_wildcard()
            if selector is None:
                raise self._error("a name, '*' or '['")
            selectors.append(selector)

    def _name_or_wildcard(self) -> Selector | None:
        if self._take("*"):
            return Wildcard()
        name = self._take_matching(_NAME)
        return None if name is None else Named((name,))

    def _bracket(self) -> Selector:
        selector: Selector
        if self._take("*"):
            selector = Wildcard()
        elif self._take("?"):
            selector = PathFilter(self._alternatives())
        elif (name := self._string()) is not None:
            selector = self._list(name)
        else:
            index = self._integer()
            if self._take(":"):
                stop = self._integer()
                step = self._integer(_POSITIVE) if self._take(":") else None
                selector = ArraySlice(slice(index, stop, step))
            elif index is not None:
                selector = self._list(index)
            else:
                raise self._error("an index, a slice, a quoted name, '*' or '?'")
        self._expect("]")
        return selector

    def _list(self, first: Member) -> Selector:
        """Read the further names, or the further indexes, behind the first one."""
        members = [first]
        while self._take(","):
            member = self._string() if isinstance(first, str) else self._integer()
            if member is None:
                raise self._error("a quoted name" if isinstance(first, str) else "an index")
            members.append(member)
        return Named(tuple(members))

    # -- filters

    def _alternatives(self) -> FilterCondition:
        self._nesting += 1
        if self._nesting > NESTING_MAX:
            raise self._error(f"at most {NESTING_MAX} filters and parentheses within each other")
        groups = [[self._condition()]]
        while True:
            if self._take("||"):
                groups.append([])
            elif not self._take("&&"):
                break
            groups[-1].append(self._condition())
        self._nesting -= 1
        if len(groups) == 1 and len(groups[0]) == 1:
            return groups[0][0]
        return Alternatives(tuple(map(tuple, groups)))

    def _condition(self) -> FilterCondition:
        if self._take("("):
            condition = self._alternatives()
            self._expect(")")
            return condition
        left = self._operand()
        relation = self._take_matching(_RELATION)
        if relation is None:
            return Existence(left)
        return FilterComparison(left, relation, self._operand())

    def _operand(self) -> FilterOperand:
        for origin in "@$":
            if self._take(origin):
                return FilterOperand(origin, self._selectors())
        if (number := self._take_matching(_NUMBER)) is not None:
            is_integer = _INTEGER.fullmatch(number) is not None
            return FilterOperand("", constant=int(number) if is_integer else float(number))
        if (string := self._string()) is not None:
            return FilterOperand("", constant=string)
        for word, constant in _CONSTANTS.items():
            if self._take(word):
                return FilterOperand("", constant=constant)
        raise self._error("'@', '$', '(' or a constant")
