"""`ironkv watch`: prints the changes of keys as they happen, from a change feed."""

import argparse
import json
import os
import re
import sys
from datetime import UTC, datetime
from typing import Final

from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import ErrorReply
from ironkv.cli import arguments
from ironkv.cli.failure import Refused
from ironkv.cli.online import connection_options
from ironkv.cli.output import shown
from ironkv.modules.feeds.client import FeedInfo, FeedReader, FeedRecord, Gap, RuleIsGone, list_feeds
from ironkv.modules.feeds.state.change_feeds import VALUES_MAX
from ironkv.state.keyspace.keyspace import DATABASES

VALUE_SHOWN: Final = 200
"""Maximum bytes of a value, or of each field of a hash, in a line of text."""

EPILOG: Final = """\
examples:
  ironkv watch user: --create                   # creates a change feed for these keys if there is none
  ironkv watch user: --json | jq .key
  ironkv watch user: --after 1767225600000-0    # resumes after this record

The command reads a change feed (docs/change-feed.md), and continues through a failover. If it has \
missed changes, it prints a line that says so. A feed created with --create keeps recording after the \
command exits: remove it with CHANGEFEED DROP."""


def _stream_id(text: str) -> bytes:
    if not re.fullmatch("(0|[1-9][0-9]{0,19})-(0|[1-9][0-9]{0,19})", text):
        raise argparse.ArgumentTypeError("must be the id of a record, such as 1767225600000-0")
    return text.encode()


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    option = parser.add_argument
    option("prefix", type=os.fsencode, metavar="PREFIX", help="key prefix; '' for all keys")
    option("-n", "--db", type=arguments.integer(0, DATABASES - 1), metavar="N", help="database (default: 0)")
    option(
        "--after", type=_stream_id, metavar="ID",
        help="start after the change record with this stream id; 0-0 starts at the oldest record "
        "(default: now)",
    )  # fmt: skip
    option("--count", type=arguments.integer(1, 1 << 62), metavar="N", help="exit after N changes")
    option(
        "--stream", type=os.fsencode, metavar="KEY",
        help="stream of the feed to read (default: any feed that records all changes of these keys)",
    )  # fmt: skip
    option("--json", action="store_true", help="print one line of JSON for each change")
    option = parser.add_argument_group("creating a change feed").add_argument
    option("--create", action="store_true", help="create a change feed if none covers these keys")
    option(
        "--maxlen", type=arguments.integer(1, 1 << 62), default=10_000, metavar="N",
        help="number of records that the new feed keeps (default: %(default)s)",
    )  # fmt: skip
    option(
        "--values", type=arguments.integer(0, VALUES_MAX), default=1_024, metavar="BYTES",
        help="include values up to this size in the records (default: %(default)s)",
    )  # fmt: skip
    connection_options.add_options(parser)


def run(options: argparse.Namespace) -> int:
    """Print changes until --count is reached. Raises Refused, Unreachable and ErrorReply."""
    url = getattr(options, "url", None)
    if options.db is None:
        options.db = (url and url.database) or 0
    with ClusterClient(connection_options.access_from(options), any_node=True) as client:
        feed = _find_rule(client, options) or _create_rule(client, options)
        reader = FeedReader(client, feed, options.after or feed.last_id)
        print(f"reading {shown(feed.stream)} after {reader.last_id.decode()}", file=sys.stderr, flush=True)
        try:
            _print_changes(reader, options)
        except RuleIsGone:
            raise Refused(f"the change feed {shown(feed.stream)} was dropped") from None
    return 0


def _find_rule(client: ClusterClient, options: argparse.Namespace) -> FeedInfo | None:
    """Return a change feed that covers the prefix, or None. Prefer the one with the largest values."""
    covering = []
    for feed in list_feeds(client, options.db, near=options.prefix):
        # A rule with EVENTS leaves out changes, so it is used only on request.
        is_wanted = not feed.events if options.stream is None else feed.stream == options.stream
        if is_wanted and feed.db == options.db and options.prefix.startswith(tuple(feed.prefixes)):
            covering.append(feed)
    return max(covering, key=lambda feed: feed.value_bytes, default=None)


def _create_rule(client: ClusterClient, options: argparse.Namespace) -> FeedInfo:
    """Create a change feed for the prefix. Without --create, raise Refused with the command to send."""
    stream = b"changes:" + options.prefix if options.stream is None else options.stream
    rule = [stream, b"PREFIX", options.prefix, b"MAXLEN", b"%d" % options.maxlen]
    rule += [b"VALUES", b"%d" % options.values]
    command = f"CHANGEFEED CREATE {' '.join(map(shown, rule))}"
    if not options.create:
        raise Refused(
            f"no change feed of database {options.db} covers {shown(options.prefix)}: use --create, or send "
            f"`{command}`"
        )
    (reply,) = client.pipeline([["CHANGEFEED", "CREATE", *rule]], db=options.db)
    if isinstance(reply, ErrorReply):
        raise reply
    print(f"created a change feed, which stays until CHANGEFEED DROP: {command}", file=sys.stderr)
    if (feed := _find_rule(client, options)) is None:
        raise Refused(f"the change feed {shown(stream)} was dropped")
    return feed


def _print_changes(reader: FeedReader, options: argparse.Namespace) -> None:
    line_of = _json_line if options.json else _text_line
    printed = 0
    while True:
        for found in reader.read():
            if isinstance(found, Gap):
                print(line_of(found))
            elif found.key.startswith(options.prefix) or b"flush" in found.events:
                print(line_of(found))
                printed += 1
                if printed == options.count:
                    return
        sys.stdout.flush()


def _text_line(found: FeedRecord | Gap) -> str:
    if isinstance(found, Gap):
        return f"! changes were missed between {found.after_id.decode()} and {found.next_after_id.decode()}"
    parts = [found.id.decode(), b",".join(found.events).decode("ascii", "replace") or "changed"]
    if b"flush" in found.events:
        return "  ".join(parts)
    parts.append(shown(found.key))
    if isinstance(found.value, dict):
        pairs = (f"{shown(name)}={shown(value, VALUE_SHOWN)}" for name, value in found.value.items())
        parts.append(" ".join(pairs))
    elif found.value is not None:
        parts.append(shown(found.value, VALUE_SHOWN))
    elif found.type != b"none":
        parts.append(f"({shown(found.type)})")
    if found.deadline_ms is not None and found.type != b"none":
        parts.append(f"expires {_time(found.deadline_ms)}")
    return "  ".join(parts)


def _time(ms: int) -> str:
    try:
        return f"{datetime.fromtimestamp(ms // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"
    except ValueError, OverflowError, OSError:  # after the year 9999
        return f"at {ms} ms"


def _json_line(found: FeedRecord | Gap) -> str:
    if isinstance(found, Gap):
        return json.dumps({"gap": True, "after": _text(found.after_id), "id": _text(found.next_after_id)})
    document: dict[str, object] = {
        "id": _text(found.id),
        "key": _text(found.key),
        "type": _text(found.type),
        "events": [*map(_text, found.events)],
    }
    if found.deadline_ms is not None:
        document["deadline"] = found.deadline_ms
    if isinstance(found.value, dict):
        document["fields"] = {_text(name): _text(value) for name, value in found.value.items()}
    elif found.value is not None:
        document["value"] = _text(found.value)
    return json.dumps({**document, "left": found.left})


def _text(data: bytes) -> str:
    r"""Decode UTF-8. Any other byte NN becomes \udcNN in JSON, so that no two values look the same."""
    return data.decode("utf-8", "surrogateescape")
