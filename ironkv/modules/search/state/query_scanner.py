r"""Tokenizer for the search query language, following Redis's dialect 2.

Punctuation that has no meaning in the language separates tokens, like a space. So `a.b` is two words, while
`a\.b` is one.

In dialect 1, the single quote is meaningless punctuation too, and wildcard patterns such as `w'a*'` do not
exist. So `'run'` is the ordinary word `run` there, and matches `running` by stemming. redis-om for Node
relies on this.
"""

import re
import string
from enum import StrEnum
from typing import Final

from ironkv.errors import CommandError
from ironkv.modules.search.state.literals import shown


class TokenKind(StrEnum):
    """The values are the names of the groups in the scanner's regular expression."""

    WORD = "word"
    """A word, a number, `$parameter` or a quoted text, perhaps with a star at either end."""
    WILDCARD = "wildcard"
    FIELD = "field"
    SYMBOL = "symbol"
    END = "end"


_ESCAPES: Final = [b"\\%c" % byte for byte in ("\\" + string.punctuation + string.whitespace).encode()]
"""An escaped backslash comes first, because its second byte escapes nothing."""
_TERM: Final = rb"[0-9A-Za-z_\x80-\xff]++"
_EXPONENT: Final = rb"(?:[eE][+-]?\d++)?"
# A number without a sign or a point is a term, too, and a longer term must win against it: `12abc`.
_NUMBER: Final = (
    rb"[+-]?(?:\d++\.\d*+|\.\d++)%b|[+-]\d++%b|\d++[eE][+-]\d++|[+-](?i:inf)(?![\w\x80-\xff])"
    % (_EXPONENT, _EXPONENT)
)
_DOUBLE_QUOTED: Final = rb'"[^"]*+"'
_QUOTED: Final = rb"%b|'[^']*+'" % _DOUBLE_QUOTED


def _tokens_with(quoted: bytes) -> bytes:
    """Return the pattern for all tokens other than wildcards, given the pattern for a quoted text."""
    body = rb"%b|\$?%b|%b" % (_NUMBER, _TERM, quoted)
    others = rb"(?P<symbol>=>|[-|(){}\[\]:;~*%\"])|(?P<end>\Z)"
    return rb"(?P<word>\*?(?:%b)\*?)|(?P<field>@%b)|%b" % (body, _TERM, others)


_TOKEN: Final = re.compile(rb"(?P<wildcard>w(?:%b))|%b" % (_QUOTED, _tokens_with(_QUOTED)))
_TOKEN_OF_DIALECT_1: Final = re.compile(_tokens_with(_DOUBLE_QUOTED))
_match_comparison: Final = re.compile(rb"\s*+([<>]=?|[=!]=)").match
_KINDS: Final[dict[str | None, TokenKind]] = {kind.value: kind for kind in TokenKind}


def _mask_escapes(query: bytes) -> bytes:
    """Return a copy of the query in which each backslash escape is replaced by two underscores.

    The tokenizer's regular expression runs on this copy, where an escape looks like part of a word, and all
    offsets are unchanged. Handling escapes in the regular expression would need a repeated group, which costs
    300 bytes of memory per repetition.
    """
    if b"\\" in query:
        for escape in _ESCAPES:
            query = query.replace(escape, b"__")
    return query


class QueryScanner:
    """Reads one token ahead. Tokens are not collected, so a long query takes little memory here."""

    def __init__(self, query: bytes, dialect: int) -> None:
        self._query = query
        self._find_token = (_TOKEN_OF_DIALECT_1 if dialect == 1 else _TOKEN).search
        self._masked = _mask_escapes(query)
        self.kind = TokenKind.END
        self.text = b""
        """The current token as it is written. No other kind of token can have the text of a symbol."""
        self.offset = 0
        self._end = 0
        self._previous_text = b""
        self._previous_offset = 0
        self.take()

    def take(self) -> bytes:
        """Return the current token's text, and go on to the next token."""
        taken = self._previous_text = self.text
        self._previous_offset = self.offset
        token = self._next_token()
        self.kind = _KINDS[token.lastgroup]
        self.offset, self._end = token.span()
        self.text = self._query[self.offset : self._end]
        return taken

    def take_if(self, symbol: bytes) -> bool:
        if self.text != symbol:
            return False
        self.take()
        return True

    def expect(self, symbol: bytes) -> None:
        """Take a symbol. Raises CommandError if the current token is another."""
        if not self.take_if(symbol):
            raise self.error()

    def take_field(self) -> bytes | None:
        """Consume the current token, which is an `@field`, and any comparison operator that follows it.

        Returns the operator, such as `>=` in `@price >= 5`, or None. Anywhere else in a query, the characters
        of these operators are only separators.
        """
        comparison = _match_comparison(self._query, self._end)
        if comparison is not None:
            self._end = comparison.end()
        self.take()
        return None if comparison is None else comparison[1]

    def peek(self) -> tuple[TokenKind, bytes]:
        """Return the kind and the text of the token behind the current one."""
        token = self._next_token()
        return _KINDS[token.lastgroup], self._query[token.start() : token.end()]

    def _next_token(self) -> re.Match[bytes]:
        token = self._find_token(self._masked, self._end)
        assert token is not None  # the end is a token, too
        return token

    def error(self, error_text: str = "Syntax error") -> CommandError:
        """Return the error for the current token, or for the last one at the end of the query."""
        if self.kind is TokenKind.END:
            return error_at(error_text, self._previous_offset, self._previous_text)
        return error_at(error_text, self.offset, self.text)


def error_at(error_text: str, offset: int, text: bytes) -> CommandError:
    return CommandError(f"{error_text} at offset {offset} near {shown(text.removeprefix(b'@'))}")
