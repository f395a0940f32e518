"""An obsolete table of Lua scripts that older versions refused to run after a crash.

The table is kept only so that data from those versions still has the same digest, which replicas compare.
`state.commands.scripting.refused_scripts` applies the old log entries that change it.
"""

from dataclasses import dataclass, field

from ironkv.state.tables.table import Table, TableFields


@dataclass(slots=True)
class RefusedScripts:
    """Crash reports, by the SHA-1 of the script."""

    refused: dict[bytes, bytes] = field(default_factory=dict)
    allowed: dict[bytes, bytes] = field(default_factory=dict)
    """Scripts that an administrator has allowed again.

    Their reports are kept, because a node that was down may send the same report once more. That must not
    refuse the script a second time.
    """


class RefusedScriptsTable(Table[RefusedScripts]):
    """The refused scripts. A snapshot has two lists of (SHA-1, report): the refused and the allowed ones."""

    def empty(self) -> RefusedScripts:
        return RefusedScripts()

    def to_fields(self, contents: RefusedScripts) -> TableFields:
        if not (contents.refused or contents.allowed):
            return {}
        return {b"refused scripts": [sorted(contents.refused.items()), sorted(contents.allowed.items())]}

    def from_fields(self, fields: TableFields) -> RefusedScripts:
        refused, allowed = fields.pop(b"refused scripts", ((), ()))
        return RefusedScripts(dict(refused), dict(allowed))
