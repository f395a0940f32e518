"""The work for a user's ACL rules grows linearly with their number, and the result is the same."""

import random
from dataclasses import replace

import pytest

from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.acl import permissions
from ironkv.state.commands.acl.rules import changed, hashed
from ironkv.state.commands.patterns import matcher
from ironkv.state.tables.feature_level import LEVEL
from ironkv.state.tables.users import READ, Selector, User

MANY = 500
RULES = {
    "keys": [b"~k%d" % number for number in range(MANY)],
    "channels": [b"&c%d" % number for number in range(MANY)],
    "passwords": [sign + b"p%d" % number for sign in (b">", b"<") for number in range(MANY // 2)],
    "commands": [b"+select|%d" % number for number in range(MANY)],
    "selectors": [b"(~k%d)" % number for number in range(MANY)],
    "one selector": [b"(%b)" % b" ".join(b"~k%d" % number for number in range(MANY))],
}


@pytest.mark.parametrize("kind", RULES)
def test_a_rule_does_not_copy_the_rules_before_it(kind, monkeypatch):
    copied = []

    def counting(init):
        def counted(self, *args, **fields):
            copied.extend(len(each) for each in (*args, *fields.values()) if isinstance(each, tuple))
            init(self, *args, **fields)

        return counted

    for each in (User, Selector):
        monkeypatch.setattr(each, "__init__", counting(each.__init__))
    changed(User(b"u"), RULES[kind], LEVEL)
    assert sum(copied) <= 2 * MANY


@pytest.mark.parametrize(
    ("given", "kept"),
    [
        ("+get +set -GET", "+set -get"),
        ("+config|get +get -config +config|set", "+get -config +config|set"),
        ("-config +config|get +config|set -config|get", "-config +config|set -config|get"),
        ("+ts.a|b|c +ts.a|bc +ts.a -ts.a|b|d -ts.a|b +ts.ab", "+ts.a -ts.a|b +ts.ab"),
        ("+get +@all -set", "-set"),
    ],
)
def test_a_command_rule_drops_the_earlier_rules_that_it_overrides(given, kept):
    assert changed(User(b"u"), given.encode().split(), LEVEL).root.commands == tuple(kept.encode().split())


def test_a_repeated_rule_keeps_its_place():
    user = changed(User(b"u"), b"%R~a ~b %W~a &x &y &x >1 >2 >3 >1 <2 >2".split(), LEVEL)
    assert user.root.words() == b"~a ~b resetchannels &x &y -@all".split()
    assert user.passwords == tuple(map(hashed, (b"1", b"3", b"2")))


def test_names_and_prefixes_are_looked_up_without_regular_expressions(monkeypatch):
    monkeypatch.delattr(permissions, "matcher")
    rules = permissions.Rules(changed(User(b"u"), b"~k ~user:* &c &news:*".split(), LEVEL).root)
    assert rules.forbidden_key([(b"k", READ), (b"user:1", READ), (b"user", READ)]) == 2
    assert rules.forbidden_channel([b"c", b"news:", b"cc"], patterns=False) == 2


def test_looking_up_patterns_gives_the_same_result_as_matching_each():
    rng = random.Random(1)

    def text(letters):
        return bytes(rng.choices(letters, k=rng.randrange(4)))

    for _ in range(300):
        patterns = tuple({text(b"aab**?\\") for _ in range(3)})
        selector = replace(Selector(), keys=tuple((READ, each) for each in patterns), channels=patterns)
        rules = permissions.Rules(selector)
        for name in (text(b"aab*\n") for _ in range(10)):
            expected = None if any(matcher(each)(name) for each in patterns) else 0
            assert rules.forbidden_key([(name, READ)]) == expected, (patterns, name)
            assert rules.forbidden_channel([name], patterns=False) == expected, (patterns, name)
