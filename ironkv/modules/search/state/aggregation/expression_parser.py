"""Recursive descent parser for the expressions of APPLY and FILTER in FT.AGGREGATE.

    expression  = operand {operator operand}
    operand     = "!" expression | ("+" | "-") operand | "(" expression ")"
                | NUMBER | "inf" | STRING | "NULL" | @PROPERTY | NAME "(" [expression {"," expression}] ")"

From the lowest precedence to the highest, the operators are `||`, `&&`, `!`, the comparisons, `+ -`, `* / %`
and `^`. As in Redis, a unary sign binds tighter still, so `-2^2` is 4. `^` is right-associative, and `a < b <
c` is a syntax error.
"""

import math
import re
from collections.abc import Callable
from typing import Final

from msgspec import Struct

from ironkv.errors import CommandError
from ironkv.modules.search.state.aggregation.expressions import (
    ARITHMETIC,
    COMPARISONS,
    BuiltInCall,
    Calculation,
    CaseCall,
    Constant,
    ExistsCall,
    Expression,
    LogicalChain,
    LogicalNot,
    MatchedTermsCall,
    PropertyName,
    ValueComparison,
)
from ironkv.modules.search.state.aggregation.functions import FUNCTIONS
from ironkv.modules.search.state.literals import shown
from ironkv.modules.search.state.text import unescape

NESTING_MAX: Final = 64
"""Maximum depth of brackets, calls, signs and right operands.

Evaluating one level takes up to seven frames of Python's stack: one for a call, and one for each precedence,
as in `abs(…)^1*1+1>1&&1||1`. The stack has 1,000 frames, of which each step of the pipeline needs one, too.
"""
TOKEN_NS: Final = 300
"""Work of evaluating one token for one row."""

_OR, _AND, _COMPARISON, _SUM, _PRODUCT, _POWER, _SIGN = range(1, 8)
_PRECEDENCES: Final = {
    b"||": _OR,
    b"&&": _AND,
    **dict.fromkeys(COMPARISONS, _COMPARISON),
    b"+": _SUM,
    b"-": _SUM,
    b"*": _PRODUCT,
    b"/": _PRODUCT,
    b"%": _PRODUCT,
    b"^": _POWER,
}
_SPECIAL_FORMS: Final[dict[bytes, tuple[Callable[..., Expression], int, int]]] = {
    b"exists": (ExistsCall, 1, 1),
    b"case": (CaseCall, 3, 3),
    b"matched_terms": (MatchedTermsCall, 0, 1),
}
"""Functions that need the row, or not all their arguments: the node, and the fewest and most arguments."""

# Each token can match in one way only, so matching takes linear time.
_TOKEN: Final = re.compile(
    rb"""\s*(?:
        (?P<number>\d+(?:\.\d*)?(?:[eE][-+]?\d+)?|\.\d+)
      | (?P<property>@(?:[\w\x80-\xff]|\\.)+)
      | (?P<name>[A-Za-z]\w*)
      | (?P<string>"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*')
      | (?P<symbol>[=!<>]=|&&|\|\||.|\Z)
    )""",
    re.VERBOSE | re.DOTALL,
)


class ParsedExpression(Struct, frozen=True):
    root: Expression
    properties: tuple[bytes, ...]
    """Names that it uses, in the order of the text."""
    work_ns: int
    """Work of evaluating it for one row, without that for long strings."""


def parse_expression(text: bytes) -> ParsedExpression:
    """Parse the argument of APPLY or FILTER. Raises CommandError."""
    return _ExpressionParser(text).parse()


class _ExpressionParser:
    def __init__(self, text: bytes) -> None:
        self._tokens = _TOKEN.finditer(text)
        self._kind = ""
        """Name of the current token's group in `_TOKEN`."""
        self._token = b""
        """Text of the current token; empty at the end."""
        self._offset = 0
        self._depth = 0
        self._properties: dict[bytes, None] = {}
        self._work_ns = 0
        self._advance()

    def parse(self) -> ParsedExpression:
        root = self._expression(_OR)
        if self._token:
            raise self._error()
        return ParsedExpression(root, tuple(self._properties), self._work_ns)

    def _expression(self, weakest: int) -> Expression:
        """Parse an operand, and the operators behind it that have at least this precedence."""
        self._depth += 1
        if self._depth > NESTING_MAX:
            raise self._error(f"the expression is nested more than {NESTING_MAX} levels deep")
        expression = self._operand()
        while (precedence := _PRECEDENCES.get(self._token, 0)) >= weakest:
            expression = self._operators(expression, precedence)
        self._depth -= 1
        return expression

    def _operators(self, first: Expression, precedence: int) -> Expression:
        """Parse all following operators of one precedence, each with its right operand."""
        symbols: list[bytes] = []
        operands = []
        while _PRECEDENCES.get(self._token) == precedence:
            if symbols and precedence == _COMPARISON:
                raise self._error()
            symbols.append(self._advance())
            operands.append(self._expression(_POWER if precedence == _POWER else precedence + 1))
        if precedence in (_OR, _AND):
            return LogicalChain(precedence == _OR, (first, *operands))
        if precedence == _COMPARISON:
            return ValueComparison(COMPARISONS[symbols[0]], first, operands[0])
        return Calculation(first, tuple(zip(map(ARITHMETIC.__getitem__, symbols), operands, strict=True)))

    def _operand(self) -> Expression:
        if self._kind == "number":
            return Constant(float(self._advance()))
        if self._kind == "string":
            return Constant(unescape(self._advance()[1:-1]))
        if self._kind == "property":
            name = unescape(self._advance()[1:])
            self._properties[name] = None
            return PropertyName(name)
        if self._kind == "name":
            return self._named()
        if self._take_if(b"!"):
            return LogicalNot(self._expression(_COMPARISON))
        if self._token in (b"+", b"-"):
            factor = -1.0 if self._advance() == b"-" else 1.0
            return Calculation(Constant(factor), ((ARITHMETIC[b"*"], self._expression(_SIGN)),))
        self._expect(b"(")
        inner = self._expression(_OR)
        self._expect(b")")
        return inner

    def _named(self) -> Expression:
        """Parse a constant with a name, or a call."""
        name = self._advance()
        if name == b"inf":
            return Constant(math.inf)
        if name == b"NULL":
            return Constant(None)
        if not self._take_if(b"("):
            raise CommandError(f"Unknown symbol '{shown(name)}'")
        arguments: list[Expression] = []
        while not self._take_if(b")"):
            if arguments:
                self._expect(b",")
            arguments.append(self._expression(_OR))
        if name.lower() in _SPECIAL_FORMS:
            node, fewest, most = _SPECIAL_FORMS[name.lower()]
            _check_arguments(name, len(arguments), fewest, most)
            return node(*arguments)
        function = FUNCTIONS.get(name.lower())
        if function is None:
            raise CommandError(f"Unknown function name '{shown(name)}'")
        _check_arguments(name, len(arguments), function.fewest, function.most)
        self._work_ns += function.work_ns
        return BuiltInCall(function, tuple(arguments))

    # -- tokens

    def _advance(self) -> bytes:
        """Go to the next token, and return the text of the current one, which must not be the end."""
        token = self._token
        match = next(self._tokens)
        self._kind = match.lastgroup or ""
        self._token = match[self._kind]
        self._offset = match.start(self._kind)
        self._work_ns += TOKEN_NS
        return token

    def _take_if(self, symbol: bytes) -> bool:
        if self._token != symbol:
            return False
        self._advance()
        return True

    def _expect(self, symbol: bytes) -> None:
        if not self._take_if(symbol):
            raise self._error()

    def _error(self, reason: str = "") -> CommandError:
        text = f"Syntax error at offset {self._offset} near '{shown(self._token)}'"
        return CommandError(f"{text}: {reason}" if reason else text)


def _check_arguments(name: bytes, count: int, fewest: int, most: int) -> None:
    if not fewest <= count <= most:
        expected = fewest if fewest == most else f"between {fewest} and {most}"
        raise CommandError(f"Function '{shown(name)}' expects {expected} arguments, but got {count}")
