"""Syntax trees for the expressions of APPLY and FILTER in FT.AGGREGATE, such as `@price * 2 > 10`.

Each node evaluates itself for one row of the aggregation. Arithmetic follows C: division by zero gives
infinity, and an undefined result is NaN. A comparison gives 1 or 0. Zero, null, the empty string and the
empty list count as false.
"""

import math
import operator
from collections.abc import Callable
from typing import Final

from msgspec import Struct

from ironkv.errors import CommandError
from ironkv.modules.search.state.aggregation.execution import PipelineRow, PipelineRun
from ironkv.modules.search.state.aggregation.functions import BuiltInFunction
from ironkv.modules.search.state.aggregation.values import (
    PropertyValue,
    are_equal,
    as_number,
    compare,
    size_of,
)
from ironkv.modules.search.state.literals import shown

MATCHED_TERMS_MAX: Final = 100


def _divide(dividend: float, divisor: float) -> float:
    if divisor:
        return dividend / divisor
    return dividend * math.copysign(math.inf, divisor)


def _remainder(dividend: float, divisor: float) -> float:
    try:
        return math.fmod(dividend, divisor)
    except ValueError:
        return math.nan


def _power(base: float, exponent: float) -> float:
    try:
        return math.pow(base, exponent)
    except ValueError, OverflowError:
        if base < 0 and not exponent.is_integer():
            return math.nan
        # The result has overflowed, or zero has a negative exponent.
        return math.copysign(math.inf, base) if exponent % 2 == 1 else math.inf


ARITHMETIC: Final[dict[bytes, Callable[[float, float], float]]] = {
    b"+": operator.add,
    b"-": operator.sub,
    b"*": operator.mul,
    b"/": _divide,
    b"%": _remainder,
    b"^": _power,
}
COMPARISONS: Final[dict[bytes, Callable[[PropertyValue, PropertyValue], bool]]] = {
    b"==": are_equal,
    b"!=": lambda left, right: not are_equal(left, right),
    b"<": lambda left, right: compare(left, right) < 0,
    b"<=": lambda left, right: compare(left, right) <= 0,
    b">": lambda left, right: compare(left, right) > 0,
    b">=": lambda left, right: compare(left, right) >= 0,
}


class Expression(Struct, frozen=True):
    """Node of an expression's tree."""

    def evaluate(self, row: PipelineRow, run: PipelineRun) -> PropertyValue:
        """Return the value for a row. Raises CommandError."""
        raise NotImplementedError


class Constant(Expression, frozen=True):
    value: PropertyValue

    def evaluate(self, row: PipelineRow, run: PipelineRun) -> PropertyValue:
        return self.value


class PropertyName(Expression, frozen=True):
    """The expression `@name`."""

    name: bytes

    def evaluate(self, row: PipelineRow, run: PipelineRun) -> PropertyValue:
        try:
            return row.properties[self.name]
        except KeyError:
            raise CommandError(
                "Could not find the value for a parameter name, consider using EXISTS if applicable "
                f"for {shown(self.name)}"
            ) from None


class Calculation(Expression, frozen=True):
    """An arithmetic chain such as `a + b - c`, evaluated from left to right.

    The whole chain is one node, so that evaluating a long chain needs no deep recursion.
    """

    first: Expression
    following: tuple[tuple[Callable[[float, float], float], Expression], ...]

    def evaluate(self, row: PipelineRow, run: PipelineRun) -> PropertyValue:
        result = _operand(self.first.evaluate(row, run))
        for operation, operand in self.following:
            result = operation(result, _operand(operand.evaluate(row, run)))
        return result


def _operand(value: PropertyValue) -> float:
    number = as_number(value)
    if number is None:
        raise CommandError("Could not convert value to a number")
    return number


class ValueComparison(Expression, frozen=True):
    predicate: Callable[[PropertyValue, PropertyValue], bool]
    left: Expression
    right: Expression

    def evaluate(self, row: PipelineRow, run: PipelineRun) -> PropertyValue:
        left = self.left.evaluate(row, run)
        if type(left) is not float:
            run.allowance.spend(size_of(left))
        return float(self.predicate(left, self.right.evaluate(row, run)))


class LogicalChain(Expression, frozen=True):
    """A chain of `&&` or of `||`. Evaluation stops at the first operand that decides the result."""

    decisive: bool
    """Truth of such an operand: True for `||`, and False for `&&`."""
    operands: tuple[Expression, ...]

    def evaluate(self, row: PipelineRow, run: PipelineRun) -> PropertyValue:
        for operand in self.operands:
            if bool(operand.evaluate(row, run)) is self.decisive:
                return float(self.decisive)
        return float(not self.decisive)


class LogicalNot(Expression, frozen=True):
    operand: Expression

    def evaluate(self, row: PipelineRow, run: PipelineRun) -> PropertyValue:
        return float(not self.operand.evaluate(row, run))


class BuiltInCall(Expression, frozen=True):
    """A call of a function that needs nothing but the values of its arguments."""

    function: BuiltInFunction
    arguments: tuple[Expression, ...]

    def evaluate(self, row: PipelineRow, run: PipelineRun) -> PropertyValue:
        values = []
        for argument in self.arguments:
            value = argument.evaluate(row, run)
            run.allowance.spend(size_of(value))
            values.append(value)
        return self.function.compute(run.allowance, *values)


class ExistsCall(Expression, frozen=True):
    """The expression `exists(@name)`, which is the only one that does not fail for a missing property."""

    argument: Expression

    def evaluate(self, row: PipelineRow, run: PipelineRun) -> PropertyValue:
        if isinstance(self.argument, PropertyName):
            return float(self.argument.name in row.properties)
        self.argument.evaluate(row, run)
        return 1.0


class CaseCall(Expression, frozen=True):
    """The expression `case(condition, if_true, if_false)`. It evaluates only one of the two results."""

    condition: Expression
    if_true: Expression
    if_false: Expression

    def evaluate(self, row: PipelineRow, run: PipelineRun) -> PropertyValue:
        chosen = self.if_true if self.condition.evaluate(row, run) else self.if_false
        return chosen.evaluate(row, run)


class MatchedTermsCall(Expression, frozen=True):
    """The expression `matched_terms([maximum])`."""

    maximum: Expression = Constant(None)

    def evaluate(self, row: PipelineRow, run: PipelineRun) -> PropertyValue:
        maximum = as_number(self.maximum.evaluate(row, run))
        if maximum is None or not 1 <= maximum <= MATCHED_TERMS_MAX:
            maximum = MATCHED_TERMS_MAX
        if row.key is None:
            return None
        return run.matched_terms(row.key, int(maximum)) or None
