"""Commands of Redis's query engine that IronKV does not have. Their error names what is missing."""

from ironkv.state.commands.table import UNSUPPORTED


def _refuse(names: bytes, reason: str) -> None:
    UNSUPPORTED.update(dict.fromkeys(names.split(), reason))


_refuse(b"FT.HYBRID", "IronKV does not support it. FT.SEARCH and FT.AGGREGATE can combine text with KNN")
_refuse(b"FT.PROFILE FT.EXPLAIN FT.EXPLAINCLI", "IronKV does not support query plans and profiles")
_refuse(b"FT.SUGADD FT.SUGGET FT.SUGDEL FT.SUGLEN", "IronKV does not support suggestions")
_refuse(b"FT.SYNUPDATE FT.SYNDUMP FT.SYNADD", "IronKV does not support synonyms")
_refuse(b"FT.SPELLCHECK FT.DICTADD FT.DICTDEL FT.DICTDUMP", "IronKV does not support spell checking")
_refuse(b"FT.DEBUG", "IronKV does not support it")
_refuse(b"FT.ADD FT.DEL FT.GET FT.MGET", "IronKV does not support this old command. Use the keys directly")
