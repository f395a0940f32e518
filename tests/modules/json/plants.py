"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

JSON_LIMITS = ("tests/modules/json/test_limits.py",)
JSON = ("tests/modules/json",)

PLANTS = (
    Plant(
        "J1: JSON text is decoded before its depth is known",
        "modules/json/state/text.py",
        "    check_depth(text)\n    try:\n        value =",
        "    try:\n        value =",
        JSON,
    ),
    Plant(
        "a JSON path may open any number of bytes",
        "modules/json/state/effort.py",
        "if self.opened_bytes > self.opened_max:",
        "if False:",
        JSON,
    ),
    Plant(
        "a JSON text is decoded before its size is checked",
        "modules/json/commands/access.py",
        "    check_size(db, key, sum(map(len, texts)), is_sent=True)\n",
        "",
        JSON_LIMITS,
    ),
    Plant(
        "the check of FT.CREATE refuses paths that an old log may contain",
        "modules/search/commands/definitions.py",
        "parse_create(args, LongPaths.SKIP)",
        "parse_create(args, LongPaths.REFUSE)",
        JSON_LIMITS,
    ),
    Plant(
        "ACL rules may name JSON commands below their feature level",
        "state/commands/acl/rules.py",
        "        _check_level(word.lower(), level)\n",
        "",
        JSON,
    ),
)
