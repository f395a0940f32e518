"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "a script begins with an old limit of memory",
        "features/scripts/runner.py",
        "if now_s >= self._limited_until_s:",
        "if False:",
        ("tests/features/scripts/test_scripts.py",),
    ),
    Plant(
        "a script that is killed after its last poll keeps its writes",
        "features/scripts/runner.py",
        "if busy.end is not None:",
        "if False:",
        ("tests/features/scripts/test_scripts.py",),
    ),
    Plant(
        "a script that exceeds Lua's memory keeps its earlier writes",
        "features/scripts/runner.py",
        "    except LimitExceeded as error:",
        "    except LimitExceeded as error:\n        return error.as_reply()",
        ("tests/features/scripts/test_scripts.py",),
    ),
)
