"""Merges an edit of a user's rules for commands with the changes of ACL SETUSER (`user_edits`).

The order of such rules has a meaning: `-@dangerous +info` allows INFO, and `+info -@dangerous` does not. So
the merge compares the *rights* that the rules grant, and not their text. A right is a command, a subcommand,
or a command with a first argument that a rule names, such as `select|0`.
"""

from collections.abc import Iterable

from ironkv.state.commands.acl.rules import matches, without_overridden
from ironkv.state.commands.table import TABLE, Command, every
from ironkv.state.tables.users import Selector

type Rules = tuple[bool, tuple[bytes, ...]]
"""(Whether the rules begin with `+@all`, the rules after that)."""


def merged_commands(before: Selector, after: Selector, current: Selector) -> Rules:
    """Return a user's rules after an edit from `before` to `after`. Commands have made them `current`.

    Rules that the edit appends apply as with ACL SETUSER. Otherwise each right that the edit grants or takes
    away changes, and a right that a command has taken away stays away. A right that a command has granted
    stays only if the edit takes nothing away.
    """
    old, new, now = [(each.all_commands, each.commands) for each in (before, after, current)]
    if new in (old, now):
        return now
    if old == now:
        return new
    if old == (after.all_commands, after.commands[: len(before.commands)]):
        return _appended(now, after.commands[len(before.commands) :])
    rights = _Rights((*before.commands, *after.commands, *current.commands))
    had, wanted, has = map(rights.granted_by, (old, new, now))
    denies_more = any(rule.startswith(b"-") and rule not in before.commands for rule in after.commands)
    only_grants = had <= wanted and not denies_more
    # No rule could exclude a single first argument from a command that the edit grants.
    added = wanted - had
    added |= {name for name in wanted if name.partition(b"|")[0] in added}
    granted = added | (has if only_grants else wanted & has)
    withdrawn = (b"-" + rule[1:] for rule in before.commands if b"|" not in rule)
    hints = (*after.commands, *current.commands, *withdrawn)
    return min((rights.corrected(each, granted, hints) for each in (new, now)), key=lambda each: len(each[1]))


def _appended(rules: Rules, further: tuple[bytes, ...]) -> Rules:
    return rules[0], without_overridden([*rules[1], *further])


class _Rights:
    """All rights that some rules can tell apart, by the names with which a rule grants them."""

    def __init__(self, rules: Iterable[bytes]) -> None:
        self._requests: dict[bytes, tuple[Command, list[bytes]]] = {
            command.lower_name.encode(): (command, [])
            for command in every()
            if not command.subcommands and "no_auth" not in command.flags
        }
        for rule in rules:
            name, bar, argument = rule[1:].partition(b"|")
            if bar and name in self._requests:
                self._requests[rule[1:]] = TABLE[name.upper()], [name, argument]
        self._matched: dict[bytes, set[bytes]] = {}

    def _matched_by(self, rule: bytes) -> set[bytes]:
        if rule not in self._matched:
            self._matched[rule] = {
                name for name, request in self._requests.items() if matches(rule, *request)
            }
        return self._matched[rule]

    def granted_by(self, rules: Rules) -> set[bytes]:
        granted = set(self._requests) if rules[0] else set()
        for rule in rules[1]:
            if rule.startswith(b"+"):
                granted |= self._matched_by(rule)
            else:
                granted -= self._matched_by(rule)
        return granted

    def corrected(self, rules: Rules, wanted: set[bytes], hints: Iterable[bytes]) -> Rules:
        """Append rules until exactly the rights `wanted` are granted.

        `hints` are the operator's own rules. They come first, so that `-@dangerous` stays one rule, and also
        covers the commands of later versions.
        """
        wrong = self.granted_by(rules) ^ wanted
        for rule in hints:
            if wrong.isdisjoint(self._matched_by(rule)):
                continue
            hinted = _appended(rules, (rule,))
            if (still_wrong := self.granted_by(hinted) ^ wanted) < wrong:
                rules = hinted
                wrong = still_wrong
        # A rule can change more than it names: `-config|set` also denies IRONKV CONFIG, and a later
        # `+config|set` cancels that. The second round repairs such side effects.
        for _ in range(2):
            # No rule can deny a single first argument, so the whole command goes.
            excess = {self._requests[name][0].lower_name for name in self.granted_by(rules) - wanted}
            rules = _appended(rules, tuple(f"-{name}".encode() for name in sorted(excess)))
            rules = _appended(rules, tuple(b"+" + name for name in sorted(wanted - self.granted_by(rules))))
        return rules
