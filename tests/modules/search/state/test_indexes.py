"""The table of search indexes. `tests/state/commands/test_index_definitions.py` tests its commands."""

from ironkv.modules.search.commands.schema import parse_create
from ironkv.modules.search.state.indexes import IndexCatalog, create_command
from ironkv.state.keyspace.keyspace import Keyspace
from tests.support.indexes import EVERY_OPTION


def sample() -> IndexCatalog:
    return IndexCatalog({b"books": parse_create(EVERY_OPTION)}, {b"library": b"books"})


def test_a_definition_is_rebuilt_by_its_command() -> None:
    for args in (EVERY_OPTION, b"FT.CREATE j ON JSON STOPWORDS 0 SCHEMA $.a AS a TAG SORTABLE".split()):
        definition = parse_create(args)
        assert parse_create(create_command(definition)) == definition


def test_only_a_flush_of_database_0_drops_the_indexes() -> None:
    keyspace = Keyspace()
    keyspace.tables.indexes = sample()
    keyspace.flush(range(1, 16))
    assert keyspace.tables.indexes == sample()
    keyspace.flush([0])
    assert keyspace.tables.to_fields() == Keyspace().tables.to_fields()
