"""Helpers that all JSON commands share: finding a document, evaluating a path, and storing the result.

A *node* is the JSON text of one value in a document, and the *root* is the text of the whole document. A
*location* is the sequence of names and indexes that leads to a value, such as `("users", 0)`. A *legacy* path
is one without `$`, such as `.users[0]`, and gets a single reply instead of one for each match.
"""

from collections.abc import Callable, Sequence
from typing import Final

from ironkv.errors import CommandError, LimitExceeded
from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.json.state.editing import DOCUMENT_BYTES_MAX, NodeChange, edited
from ironkv.modules.json.state.effort import Effort
from ironkv.modules.json.state.nodes import Location, Node, kind_of
from ironkv.modules.json.state.path_parser import compile_path
from ironkv.modules.json.state.paths import DocumentReader, JsonPath
from ironkv.modules.json.state.size_limit import check_growth
from ironkv.modules.json.state.text import canonical, check_depth, check_syntax
from ironkv.resp.replies import Reply
from ironkv.state.commands.table import ONE_KEY, Args, Check, Handler, Route, command
from ironkv.state.keyspace.keyspace import Database

CHECKED_BYTES_MAX: Final = 128 << 10
"""Maximum total bytes of paths and values for which a write's syntax is checked in advance.

That early check runs without a time limit, so it skips longer input. The command's handler still finds the
same mistakes.
"""

NO_KEY: Final = "ERR could not perform this operation on a key that doesn't exist"
NO_PATH: Final = "ERR Path does not exist"

type ValueChange = Callable[[Node], tuple[Node | None, Reply]]
"""Function that changes one match. It returns the new value, or None for no change, and the reply.

The caller must not use `new is old` to detect a change. Object identity can differ on a replica that has
loaded a snapshot, and all replicas must agree on whether a key has changed, because change feeds record it.
"""


def no_path_or(problem: str) -> CommandError:
    return CommandError(f"{NO_PATH} or {problem}")


def wrong_kind(expected: str) -> CommandError:
    return CommandError(f"WRONGTYPE wrong type of path value - expected {expected}")


# -- declaring commands


def json_read[F: Handler](name: str, arity: int) -> Callable[[F], F]:
    """Declare a read command whose first argument is its key."""
    return command(name, arity, Route.READ, "readonly @read @json", keys=ONE_KEY)


def json_write[F: Handler](
    name: str, arity: int, check: Check, flags: str = "", *, keys: tuple[int, int, int] = ONE_KEY
) -> Callable[[F], F]:
    """Return a decorator that registers a JSON write command. `check` validates the arguments in advance.

    `keys` has the first key, last key and step, as in Redis's COMMAND. `flags` must not include `+deletes`,
    which marks commands that only free memory: even JSON.DEL of one member allocates a new text for the whole
    document.
    """
    flags = f"write @write @json +counts_changes {flags}"
    return command(name, arity, Route.WRITE, flags, keys=keys, check=check)


def check_texts(paths: Sequence[bytes], values: Sequence[bytes] = ()) -> None:
    """Raise CommandError if a path or a JSON value has a syntax error. Very long input is not checked."""
    if sum(map(len, paths)) + sum(map(len, values)) <= CHECKED_BYTES_MAX:
        for path in paths:
            compile_path(path)
        for value in values:
            check_syntax(value)


def check_maximum(args: Args, maximum: int) -> None:
    """Raise CommandError if a request has more than `maximum` arguments, including its name."""
    if len(args) > maximum:
        raise CommandError(f"ERR wrong number of arguments for '{args[0].decode().lower()}' command")


def optional_path(args: Args) -> JsonPath:
    """Return the path of a request `NAME key [path]`. The default is the legacy root. Raises CommandError."""
    check_maximum(args, 3)
    return compile_path(args[2] if len(args) == 3 else b".")


# -- reading


def find_document(db: Database, key: bytes) -> JsonDocument | None:
    """Return the live document at a key, or None. Raises CommandError for another type, ExpiryNotLogged."""
    value = db.find(key, True)
    if value is None or type(value) is JsonDocument:
        return value
    raise CommandError("Existing key has wrong Redis type")


def existing_document(db: Database, key: bytes) -> JsonDocument:
    """Return the document at a key. Raises CommandError if the key is missing or has another type."""
    document = find_document(db, key)
    if document is None:
        raise CommandError(NO_KEY)
    return document


def read_matches(document: JsonDocument, path: JsonPath, effort: Effort | None = None) -> list[Node]:
    """Return the values that a read's path matches. Raises CommandError if that needs too much effort."""
    return [node for _, node in path.find(DocumentReader(document, effort or Effort.limited(document.size)))]


def reply_for_each(nodes: list[Node], kind: int, answer: Callable[[Node], Reply]) -> list[Reply]:
    """Return the answer for each value of this kind, and null for each other one."""
    return [answer(node) if kind_of(node) == kind else None for node in nodes]


# -- writing


def effort_of_write(db: Database, document: JsonDocument) -> Effort:
    """Return the budget for one path of a write. A write that is already logged has no limit."""
    return Effort() if db.keyspace.limits is None else Effort.limited(document.size)


def check_additions(size: int, locations: Sequence[Location], values: Sequence[bytes]) -> None:
    """Raise CommandError if a document of `size` bytes cannot take `values` at every location."""
    if size + len(locations) * sum(map(len, values)) > DOCUMENT_BYTES_MAX:
        raise LimitExceeded(f"ERR a JSON document may have at most {DOCUMENT_BYTES_MAX >> 20} MB")
    if enclosing := max(map(len, locations), default=0):
        for value in values:
            check_depth(value, enclosing)


class DocumentEditor(DocumentReader):
    """Evaluates paths on a document for one write, and builds the document's new text."""

    __slots__ = ("_db", "_key")

    def __init__(self, db: Database, key: bytes, document: JsonDocument) -> None:
        self._db = db
        self._key = key
        super().__init__(document, effort_of_write(db, document))

    def check_growth(self, locations: Sequence[Location], values: Sequence[bytes]) -> None:
        """Raise CommandError if adding `values` at every location would exceed the size or depth limit."""
        check_additions(len(self.root), locations, values)

    def edited(
        self, locations: Sequence[Location], change: NodeChange, *, outer_first: bool = False
    ) -> Node | None:
        """Return the root after these changes, as `editing.edited` does. Raises CommandError."""
        growth = 0

        def counted_change(position: int, old: Node | None) -> Node | None:
            # A value of 1 MB at each of 400 matches must be refused before the new root is built. Later
            # matches may still shrink by the whole old root, so only the growth counts here.
            nonlocal growth
            new = change(position, old)
            growth += len(new or b"") - len(old or b"")
            check_size(self._db, self._key, growth)
            return new

        return edited(self.root, locations, counted_change, self.effort, outer_first=outer_first)


def store(db: Database, key: bytes, root: Node | None, event: bytes) -> None:
    """Store a document's new text under a key, and publish the keyspace event `event`.

    The key keeps its TTL. If `root` is None, the key is deleted instead. Raises LimitExceeded, before
    anything is changed, if the document is too large.
    """
    if root is None:
        db.remove(key)
    else:
        check_size(db, key, len(root))
        db.update(key, JsonDocument(root))
    db.notify(event, key)


def change_matches(
    db: Database,
    key: bytes,
    path: JsonPath,
    kinds: bytes,
    change: ValueChange,
    event: bytes,
    *,
    elements: Sequence[bytes] = (),
    suffix: bytes = b"",
) -> tuple[list[Reply], dict[int, Location]]:
    """Apply `change` to each value that a path matches, store the document, and publish `event`.

    `kinds` selects the JSON types to change by the first character of their text, such as `b"["` for arrays.
    If the change adds array `elements` or a string `suffix`, pass those too, so that the size and depth
    limits are checked first.

    Returns the reply for each match, and the locations of the matches of the right type by their index in the
    replies. If `$.*` matches a number `a` and an array `b`, JSON.ARRAPPEND might get `([None, 3], {1:
    ("b",)})`. Raises CommandError, and the document then stays unchanged.
    """
    editor = DocumentEditor(db, key, existing_document(db, key))
    matches = path.find(editor)
    suitable = {at: location for at, (location, node) in enumerate(matches) if kind_of(node) in kinds}
    positions = list(suitable)
    locations = list(suitable.values())
    if elements:
        editor.check_growth([(*location, 0) for location in locations], elements)
    if suffix:
        editor.check_growth(locations, [suffix])
    replies: list[Reply] = [None] * len(matches)
    has_changed = False

    def change_one(number: int, node: Node | None) -> Node:
        nonlocal has_changed
        assert node is not None
        new, replies[positions[number]] = change(node)
        if new is None:
            return node
        has_changed = True
        return new

    root = editor.edited(locations, change_one)
    if has_changed:
        store(db, key, root, event)
    return replies, suitable


def all_or_last(path: JsonPath, changed: tuple[list[Reply], dict[int, Location]], problem: str) -> Reply:
    """Return the reply of a write that has changed the matches of `path`.

    `changed` is the result of `change_matches`, and has one reply for each match. A path with `$` gets all
    these replies. A legacy path gets only the reply for the last match that has the JSON type which the
    command needs. If there is no such match, this raises CommandError with the text `problem`.
    """
    replies, suitable = changed
    if not path.is_legacy:
        return replies
    if not suitable:
        raise no_path_or(problem)
    return replies[max(suitable)]


def check_size(db: Database, key: bytes, size: int, *, is_sent: bool = False) -> None:
    """Raise LimitExceeded if a client may not store so many bytes of JSON at a key (`check_growth`)."""
    limits = db.keyspace.limits
    if limits is not None and size > limits.json_document_bytes:
        check_growth(db.find(key, True), size, limits, is_sent=is_sent)


def parse_values(db: Database, key: bytes, *texts: bytes) -> list[bytes]:
    """Return the canonical forms of texts that a request sends for one document. Raises CommandError."""
    check_size(db, key, sum(map(len, texts)), is_sent=True)
    return [canonical(text) for text in texts]
