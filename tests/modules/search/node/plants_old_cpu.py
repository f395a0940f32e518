"""Planted bugs that test_old_cpu.py must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

OLD_CPU = ("tests/modules/search/node/test_old_cpu.py",)

PLANTS = (
    Plant(
        "old CPU: an index in the log loads the engine",
        "modules/search/state/indexer.py",
        "if self._engine_problem:",
        "if False:",
        OLD_CPU,
    ),
    Plant(
        "old CPU: a query on a draft loads the engine",
        "modules/search/commands/views.py",
        "if problem := engine_problem_of(keyspace):",
        "if problem := '':",
        OLD_CPU,
    ),
    Plant(
        "old CPU: FT.CREATE is logged",
        "modules/search/commands/definitions.py",
        ", leader_check=_check_engine",
        "",
        OLD_CPU,
    ),
)
