"""Every entry of the table of value types works with all code that handles values of any type.

A new type needs one line in `SAMPLES`, and then runs through all tests of this file.
"""

import asyncio
import json
import tracemalloc
from io import BytesIO
from typing import Any

import pytest

from ironkv.cli.offline import key_listing
from ironkv.errors import CommandError
from ironkv.modules.migration.cli import export_rdb, import_target
from ironkv.modules.shards.machine import parts, pieces
from ironkv.resp.replies import OK, Status
from ironkv.state.commands.table import CATEGORIES, find
from ironkv.state.keyspace import slot_codec
from ironkv.state.rdb import file, payload
from ironkv.state.rdb.extent import extent
from ironkv.state.rdb.formats import modules, numbers
from ironkv.state.rdb.formats.corrupt import Corrupt, Unsupported
from ironkv.state.rdb.formats.modules import ModuleId
from ironkv.state.rdb.formats.reader import ByteSource
from ironkv.state.rdb.formats.writer import length, string, typed
from ironkv.state.slots import slot_of
from ironkv.state.tables import feature_level
from ironkv.state.types.definitions.string_type import StringType
from ironkv.state.types.definitions.value_type import ConsoleForm, Paging, RdbDecoder, ValueType
from ironkv.state.types.value_types import STRING, TYPES_BY_RDB_ID, VALUE_TYPES, type_of
from ironkv.web import key_browser, replies
from tests.state.commands.local import Local
from tests.support.rdb_files import sealed
from tests.support.value_samples import KEY, SAMPLES, empty, holding, run_all, words_of

SLOT = slot_of(KEY)


SHAPES = {"small": (3, 8), "many elements": (4_200, 8), "long elements": (30, 10_000)}
"""(Number of words, bytes of each). The last two shapes exceed the limits of one piece."""

each_type = pytest.mark.parametrize("name", VALUE_TYPES)
each_shape = pytest.mark.parametrize("shape", SHAPES)


def listed_words(name: bytes, count: int) -> list[bytes]:
    """Return what a listing of so many short words shows: the words, or only their number in a summary."""
    return [b"%d" % count] if VALUE_TYPES[name].console.paging is Paging.SUMMARY else words_of(count, 8)


@pytest.fixture
def local(name: bytes, shape: str) -> Local:
    return holding(name, *SHAPES[shape])


def digest(local: Local) -> bytes:
    return slot_codec.digest_of_keyspace(local.keyspace)


def image(local: Local) -> list[bytes]:
    """Return the key as a snapshot stores it, with all that a command could observe."""
    return list(slot_codec.encode_slot(local.db.values[SLOT], None))


def contents(local: Local) -> Any:
    """Return the key as a listing shows it, without its encoding."""
    value = local.db.find(KEY)
    return type_of(value).name, key_listing.plain(value)


def change(local: Local, name: bytes) -> None:
    run_all(local, SAMPLES[name]([b"another"]))


# -- names and sizes


@each_type
def test_the_entry_agrees_with_the_commands(name: bytes) -> None:
    local = holding(name, 3, 8)
    entry = VALUE_TYPES[name]
    assert type_of(local.db.find(KEY)) is entry
    assert local.ask([b"TYPE", KEY]) == b"+%b\r\n" % name
    assert local.reply([b"SCAN", b"0", b"TYPE", name, b"COUNT", b"100000"]) == [b"0", [KEY]]
    assert type(local.do("OBJECT ENCODING key")) is bytes
    write = find(SAMPLES[name]([b"word"])[0])
    assert entry.category in write.acl_categories
    assert entry.category in CATEGORIES
    assert entry.level <= feature_level.LEVEL
    if entry.level:
        assert write.level, "the writes of a new type need its feature level"


@each_type
@each_shape
def test_the_length_counts_elements(local: Local, name: bytes, shape: str) -> None:
    count, size = SHAPES[shape]
    value = local.db.find(KEY)
    if type(value) is not bytes:
        assert 0 < len(value) <= max(count, count * size // 1_024)  # elements, or chunks of bytes


@pytest.mark.sweep
@each_type
@pytest.mark.parametrize("shape", ["many elements", "long elements"])
@pytest.mark.parametrize("samples", [0, 5])
def test_memory_usage_is_near_the_real_size(local: Local, samples: int) -> None:
    stored = image(local)
    other = empty()
    tracemalloc.start()
    try:
        slot_codec.decode_slot(other.db, SLOT, stored)
        real, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert real / 3 < other.do(f"MEMORY USAGE key SAMPLES {samples}") < real * 3


# -- copies, snapshots and moves


@each_type
@each_shape
def test_a_copy_is_equal_and_independent(local: Local, name: bytes) -> None:
    before = image(local)
    assert local.do("COPY key other") == 1
    change(local, name)
    assert local.do("RENAME other key") == OK
    assert image(local) == before


@each_type
@each_shape
def test_a_fork_changes_like_the_original_and_without_it(local: Local, name: bytes) -> None:
    before = image(local)
    value = local.db.find(KEY)
    draft = empty()
    draft.db.put(draft.db.values[SLOT], KEY, value if type(value) is bytes else value.fork())
    change(draft, name)
    assert draft.do("COPY key other") == 1
    assert draft.do("RENAME other key") == OK
    assert image(local) == before
    change(local, name)
    assert image(local) == image(draft)


@pytest.mark.sweep
@each_type
@each_shape
def test_a_snapshot_keeps_the_value_and_the_digest_shows_a_change(local: Local, name: bytes) -> None:
    before = digest(local)
    assert slot_codec.digest_of_keyspace(slot_codec.reread(local.keyspace)) == before
    change(local, name)
    assert digest(local) != before


@each_type
@each_shape
def test_a_snapshot_in_progress_does_not_see_a_later_write(local: Local, name: bytes) -> None:
    before = image(local)
    in_progress = slot_codec.encode_detached(local.db.values[SLOT], None)
    change(local, name)
    assert list(in_progress) == before


@each_type
@each_shape
def test_a_move_keeps_the_value_and_has_no_large_part(local: Local, shape: str) -> None:
    target = empty()
    backlog = parts.Backlog(local.db, ((SLOT, SLOT),))
    in_pieces = False
    while not backlog.has_copied_all:
        copies = backlog.take()
        parts.store(target.db, copies.records)
        size = parts.size_of(copies.records)
        if copies.piece is not None:
            in_pieces = True
            size += len(copies.piece.items) + len(copies.piece.fragment)
            pieces.store(target.db, copies.piece)
        assert size < 2 * pieces.PIECE_BYTES
    assert image(target) == image(local)
    if shape != "many elements":
        assert in_pieces == (shape == "long elements")


@each_type
def test_a_half_arrived_value_survives_a_snapshot(name: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pieces, "PIECE_BYTES", 70_000)
    local = holding(name, *SHAPES["long elements"])
    target = empty()
    for piece in pieces.cut(KEY, local.db.find(KEY), None):
        before = image(target)
        in_progress = slot_codec.encode_detached(target.db.values[SLOT], None)
        pieces.store(target.db, piece)
        assert list(in_progress) == before
        stored = image(target)
        target.db.remove(KEY)
        slot_codec.decode_slot(target.db, SLOT, stored)
    assert image(target) == image(local)


# -- RDB


@pytest.mark.sweep
@each_type
@each_shape
def test_dump_and_restore_keep_the_value(local: Local, shape: str) -> None:
    dumped = local.do("DUMP key")
    assert type(dumped) is bytes
    other = empty()
    assert other.reply([b"RESTORE", KEY, b"0", dumped]) == OK
    assert contents(other) == contents(local)
    assert other.do("DUMP key") == dumped
    value = other.db.find(KEY)
    assert extent(dumped).elements >= (1 if type(value) is bytes else len(value))


@each_type
def test_a_damaged_payload_is_refused_or_gives_a_valid_value(name: bytes) -> None:
    body = payload.dump(holding(name, 3, 8).db.find(KEY))[:-10]
    for at in range(len(body)):
        with pytest.raises(Corrupt):
            payload.load(sealed(body[:at]))
        damaged = sealed(body[:at] + bytes((body[at] ^ 0x41,)) + body[at + 1 :])
        extent(damaged)
        try:
            value = payload.load(damaged)
        except Corrupt:
            continue
        payload.load(payload.dump(value))


@each_type
def test_restore_refuses_a_type_above_the_feature_level(name: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    """Members of an older version refuse the payload, so the others must refuse it, too."""
    local = holding(name, 3, 8)
    monkeypatch.setattr(VALUE_TYPES[name], "level", local.keyspace.feature_level + 1)
    restore = [b"RESTORE", b"other", b"0", local.do("DUMP key")]
    assert local.ask(restore) == b"-ERR Bad data format\r\n"


@each_type
@pytest.mark.parametrize("version", [10, 11, 12, numbers.VERSION_VALKEY])
def test_an_rdb_file_keeps_the_value(name: bytes, version: int) -> None:
    local = holding(name, 300, 8)
    written = BytesIO()
    file.write(written, export_rdb.items(local.keyspace), version=version)
    (key,) = file.read(BytesIO(written.getvalue()))
    assert VALUE_TYPES[name].are_equal(key.value, local.db.find(KEY))
    change(local, name)
    assert not VALUE_TYPES[name].are_equal(key.value, local.db.find(KEY))


# -- tools and the console


@each_type
@each_shape
def test_an_export_as_commands_keeps_the_value(local: Local) -> None:
    other = empty()
    (key,) = key_listing.keys(local.keyspace)
    run_all(other, key_listing.commands(key))
    assert contents(other) == contents(local)


class LocalCluster:
    """What an import needs of a `ClusterClient`."""

    def __init__(self, local: Local) -> None:
        self._local = local

    def pipeline(self, commands: list[list[bytes]], **options: object) -> list[Any]:
        found = [self._local.reply(command) for command in commands]
        assert not any(isinstance(reply, CommandError) for reply in found), found
        return [reply.text.decode() if isinstance(reply, Status) else reply for reply in found]


@pytest.mark.sweep
@each_type
def test_an_import_above_the_limit_of_one_command_keeps_the_value(name: bytes) -> None:
    local = holding(name, 90, import_target.WHOLE_MAX // 85)
    (key,) = export_rdb.items(local.keyspace)
    other = empty()
    for written, there_already in ((1, 0), (0, 1)):
        importing = import_target.Import(LocalCluster(other), replace=False)
        importing.add(key)
        importing.flush()
        assert (importing.written, importing.there_already) == (written, there_already)
    assert contents(other) == contents(local)


@each_type
def test_a_listing_shows_the_contents(name: bytes) -> None:
    (key,) = key_listing.keys(holding(name, 3, 8).keyspace)
    assert key.type == name.decode()
    assert 3 * 8 <= key.bytes < 200
    assert key.elements > 0
    text = json.dumps(key_listing.plain(key.value), default=bytes.decode)
    assert all(word.decode() in text for word in listed_words(name, 3))


def shown_in_console(local: Local) -> tuple[bytes, object]:
    """Return the cells of all pages of `KEY`, and its length."""

    async def run(words: list[bytes]) -> replies.Decoded:
        return replies.decode(local.ask(words))

    cells: list[bytes] = []
    at = ""
    while True:
        described: Any = asyncio.run(key_browser.describe(run, key_browser.ValueRequest(KEY, at=at)))
        cells += [cell for row in described["page"].rows for cell in row]
        at = described["page"].next
        if at is None:
            return b" ".join(cells), described["length"]


@each_type
def test_the_console_shows_the_contents(name: bytes) -> None:
    local = holding(name, 250, 8)
    shown, shown_length = shown_in_console(local)
    assert all(shown.count(word) == 1 for word in listed_words(name, 250))
    assert shown_length == VALUE_TYPES[name].length(local.db.find(KEY))


# -- what the table offers to further types


def test_a_forgotten_fact_fails_when_the_entry_is_created() -> None:
    methods = dict.fromkeys(ValueType.__abstractmethods__, print)
    with pytest.raises(TypeError, match="rdb_encode"):
        type("Incomplete", (ValueType,), {})()
    with pytest.raises(TypeError, match="Incomplete must define title, structures, category"):
        type("Incomplete", (ValueType,), {**methods, "name": b"new"})()


def test_the_console_shows_a_value_without_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(STRING, "console", ConsoleForm(Paging.NONE, read=b"GET", length=None))
    assert shown_in_console(holding(b"string", 1, 8)) == (b"word0xxx", 8)


def test_the_value_of_a_module_is_read_from_its_feature_level_on(monkeypatch: pytest.MonkeyPatch) -> None:
    def read(source: ByteSource) -> bytes:
        assert source.length() == modules.STRING
        text = source.string()
        assert source.length() == modules.END
        return text

    module = ModuleId("Trial-Doc", 3)

    class TrialType(StringType):
        level = 9
        rdb_decoders = {module: RdbDecoder(read, lambda source, size: 1)}  # noqa: RUF012

    def dumped(module: ModuleId) -> bytes:
        data = length(modules.STRING) + string(b"{}") + length(modules.END)
        return sealed(typed(numbers.MODULE_2, length(module.number()), data))

    monkeypatch.setitem(TYPES_BY_RDB_ID, module, TrialType())
    assert payload.load(dumped(module), level=9) == b"{}"
    assert extent(dumped(module)).elements == 1
    for other, level in ((module, 8), (module._replace(version=4), 9)):
        with pytest.raises(Unsupported, match="a value of the module Trial-Doc"):
            payload.load(dumped(other), level=level)
