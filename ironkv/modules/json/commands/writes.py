"""Writes of values of any kind: JSON.SET, JSON.MSET, JSON.MERGE, JSON.DEL and JSON.CLEAR."""

from typing import Final, NamedTuple

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.modules.json.commands.access import (
    DocumentEditor,
    check_additions,
    check_size,
    check_texts,
    effort_of_write,
    existing_document,
    find_document,
    json_write,
    optional_path,
    parse_values,
    store,
)
from ironkv.modules.json.state.editing import merged, outermost
from ironkv.modules.json.state.nodes import ARRAY, NUMBERS, OBJECT, Location, Node, kind_of
from ironkv.modules.json.state.open_document import OpenDocument
from ironkv.modules.json.state.path_parser import compile_path
from ironkv.modules.json.state.paths import JsonPath
from ironkv.modules.json.state.text import decode
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.table import Args
from ironkv.state.keyspace.keyspace import Database

NOT_AT_ROOT: Final = "ERR new objects must be created at the root"
_EMPTY_CONTAINERS: Final = (b"[]", b"{}")
_CLEARED: Final = {ARRAY: b"[]", OBJECT: b"{}", **dict.fromkeys(NUMBERS, b"0")}
"""What JSON.CLEAR makes of a value, by its kind."""
_ALREADY_CLEAR: Final = (*_EMPTY_CONTAINERS, b"0", b"0.0", b"-0.0")


class _Targets(NamedTuple):
    """The places at which a value is to be set."""

    locations: list[Location]
    is_new: bool = False
    """Whether the one location is that of a member which its object does not have yet."""


def _find_targets(editor: DocumentEditor, path: JsonPath, condition: bytes = b"") -> _Targets:
    """Return the places in a document at which JSON.SET, JSON.MSET or JSON.MERGE must store its value.

    These are normally the path's matches. If there are none, a path such as `$.user.name` can instead add the
    member `name` to the existing object `$.user`. `condition` is NX, XX or empty, and restricts the result as
    in JSON.SET.

    Raises CommandError if a value would have to be added, but the path ends in an array index or could match
    several places, as with a wildcard or a filter.
    """
    locations = [location for location, _ in path.find(editor)]
    if condition == b"XX" or (locations and condition != b"NX"):
        return _Targets(locations)
    if path.selectors:
        raise CommandError("Err wrong static path")
    if locations:
        return _Targets([])
    *steps, name = path.steps
    if isinstance(name, int):
        raise CommandError("ERR array index out of range")
    parent = editor.locate(steps)
    if parent is None or memoryview(parent[1])[0] != OBJECT:
        return _Targets([])
    return _Targets([(*parent[0], name)], is_new=True)


def _with_value(editor: DocumentEditor, targets: _Targets, value: bytes) -> Node | None:
    """Return the root of a document that has a value at these targets. Raises CommandError."""
    locations = outermost(targets.locations)
    editor.check_growth(locations, [value])
    return editor.edited(locations, lambda _, old: value if old is not None or targets.is_new else None)


# -- JSON.SET, JSON.MSET, JSON.MERGE


def _parse_condition(args: Args) -> bytes:
    """Return the option NX or XX of a JSON.SET, or an empty string. Raises CommandError."""
    if len(args) == 4:
        return b""
    for option in args[4:6]:
        if option.upper() in (b"FORMAT", b"FPHA"):
            raise CommandError(f"ERR the option {option.upper().decode()} of JSON.SET is not supported")
    if len(args) > 5 or args[4].upper() not in (b"NX", b"XX"):
        raise CommandSyntaxError
    return args[4].upper()


def _check_set(args: Args) -> None:
    _parse_condition(args)
    check_texts(args[2:3], args[3:4])


@json_write("JSON.SET", -4, _check_set, "denyoom")
def json_set(db: Database, args: Args, now_ms: int) -> Reply:
    """Create a document, or set the values at a path: JSON.SET key path value [NX | XX]."""
    condition = _parse_condition(args)
    path = compile_path(args[2])
    document = find_document(db, args[1])
    (value,) = parse_values(db, args[1], args[3])
    if condition == b"XX" and document is None:
        return None
    if path.is_root:
        if condition == b"NX" and document is not None:
            return None
        store(db, args[1], value, b"json.set")
        return OK
    if document is None:
        raise CommandError(NOT_AT_ROOT)
    editor = DocumentEditor(db, args[1], document)
    targets = _find_targets(editor, path, condition)
    if not targets.locations:
        return None
    store(db, args[1], _with_value(editor, targets, value), b"json.set")
    return OK


def _check_mset(args: Args) -> None:
    if len(args) % 3 != 1:
        raise CommandError("ERR wrong number of arguments for 'json.mset' command")
    check_texts(args[2::3], args[3::3])


@json_write("JSON.MSET", -4, _check_mset, "denyoom", keys=(1, -1, 3))
def json_mset(db: Database, args: Args, now_ms: int) -> Reply:
    """Set values in several documents atomically: JSON.MSET key path value [key path value ...].

    If a key appears more than once, each path is evaluated on the document as it was before the command, as
    in Redis.
    """
    last_use = {key: at for at, key in enumerate(args[1::3])}
    updates: dict[bytes, _Update] = {}
    texts: dict[bytes, Node] = {}
    changed_keys = []
    for at, (key, path_text, text) in enumerate(zip(args[1::3], args[2::3], args[3::3], strict=True)):
        path = compile_path(path_text)
        if key not in updates:
            updates[key] = _Update(db, key)
        if updates[key].set(path, text):
            changed_keys.append(key)
        # An open document needs far more memory than its text.
        if at == last_use[key] and (result := updates.pop(key).result) is not None:
            texts[key] = result.text()
    for key in changed_keys:
        store(db, key, texts[key], b"json.mset")
    return OK


class _Update:
    """The changes of one JSON.MSET to one key. The document is scanned only once for all of them."""

    def __init__(self, db: Database, key: bytes) -> None:
        self._db = db
        self._key = key
        self._original = find_document(db, key)
        self._editor: DocumentEditor | None = None
        self.result: OpenDocument | None = None
        """The new document; None while no path has matched."""

    def set(self, path: JsonPath, text: bytes) -> bool:
        """Set a value, and return whether the path has matched. Raises CommandError."""
        (value,) = parse_values(self._db, self._key, text)
        if path.is_root:
            self.result = OpenDocument(value)
        else:
            if self._original is None:
                raise CommandError(NOT_AT_ROOT)
            editor = self._editor = self._editor or DocumentEditor(self._db, self._key, self._original)
            editor.effort = effort_of_write(self._db, self._original)
            targets = _find_targets(editor, path)
            if not targets.locations:
                return False
            locations = outermost(targets.locations)
            self.result = self.result or OpenDocument(editor.root)
            check_additions(self.result.size, locations, [value])
            for location in locations:
                self.result.set(location, value, may_add=targets.is_new)
        check_size(self._db, self._key, self.result.size)  # before the first document is stored
        return True


@json_write("JSON.MERGE", 4, lambda args: check_texts(args[2:3], args[3:]), "denyoom")
def json_merge(db: Database, args: Args, now_ms: int) -> Reply:
    """Apply a JSON merge patch (RFC 7396) to the values at a path: JSON.MERGE key path value.

    A null in the patch normally deletes a member. But if the key or the path does not exist yet, the patch is
    stored unchanged, including its nulls, as in Redis.
    """
    path = compile_path(args[2])
    document = find_document(db, args[1])
    (text,) = parse_values(db, args[1], args[3])
    root: Node | None = text
    if document is not None:
        editor = DocumentEditor(db, args[1], document)
        targets = _find_targets(editor, path)
        if not targets.locations:
            return None
        if targets.is_new:
            root = _with_value(editor, targets, text)
        else:
            editor.check_growth(targets.locations, [text])
            patch = decode(text)
            root = editor.edited(
                targets.locations,
                lambda _, old: None if old is None else merged(old, patch, editor.effort),
                outer_first=True,
            )
    elif not path.is_root:
        raise CommandError(NOT_AT_ROOT)
    store(db, args[1], root, b"json.merge")
    return OK


# -- JSON.DEL, JSON.CLEAR


@json_write("JSON.FORGET", -2, optional_path, "+never_grows +repeated_by_undo")
@json_write("JSON.DEL", -2, optional_path, "+never_grows +repeated_by_undo")
def json_del(db: Database, args: Args, now_ms: int) -> Reply:
    """Delete the values at a path, and return how many were deleted: JSON.DEL key [path].

    As in Redis, the key itself is deleted if this leaves the document as an empty object or array.
    """
    path = optional_path(args)
    document = find_document(db, args[1])
    if document is None:
        return 0
    if path.is_root:
        store(db, args[1], None, b"json.del")
        return 1
    editor = DocumentEditor(db, args[1], document)
    locations = outermost(location for location, _ in path.find(editor))
    if locations:
        root = editor.edited(locations, lambda _, old: None)
        store(db, args[1], None if root in _EMPTY_CONTAINERS else root, b"json.del")
    return len(locations)


@json_write("JSON.CLEAR", -2, optional_path, "+never_grows")
def json_clear(db: Database, args: Args, now_ms: int) -> Reply:
    """Empty arrays and objects, set numbers to 0, and return how many changed: JSON.CLEAR key [path]."""
    path = optional_path(args)
    editor = DocumentEditor(db, args[1], existing_document(db, args[1]))
    locations = [
        location
        for location, node in path.find(editor)
        if kind_of(node) in _CLEARED and node not in _ALREADY_CLEAR
    ]
    if locations:
        root = editor.edited(outermost(locations), _cleared)
        store(db, args[1], root, b"json.clear")
    return len(locations)


def _cleared(position: int, node: Node | None) -> Node:
    assert node is not None
    return _CLEARED[kind_of(node)]
