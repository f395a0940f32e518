"""Damaged bytes: hypothesis chooses where valid bytes are cut, flipped, repeated, or get a huge length."""

from pathlib import Path
from typing import Any

import msgpack
from hypothesis import strategies as st

from ironkv.raft.configuration import Configuration
from ironkv.raft.messages import Append, AppendReply, Entry, EntryKind, PreVote, ReadIndex, Vote
from ironkv.replication.peers import wire
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.machine import entry_codec
from ironkv.state.rdb import payload
from ironkv.storage import codec
from ironkv.storage.snapshots.store import Manifest

ROOT = Path(__file__).resolve().parents[2]
HUGE = (b"\xff\xff\xff\xff", b"\x7f\xff\xff\xff", b"\x80\x00\x00\x00", b"\x00\x00\x00\x00", b"\xc1")


def good() -> dict[str, list[bytes]]:
    """Return valid bytes for each target."""
    entry = Entry(7, 3, EntryKind.BATCH, entry_codec.encode(5, [[b"SET", b"k", b"v"], 2, [b"DEL", b"k"]]))
    sent = [
        Append("a", "b", 3, 6, 2, 5, 9, (entry, Entry(8, 3, EntryKind.NOOP, b"")), recovery_complete=True),
        AppendReply("a", "b", 3, 9, None, 4, 2, True),
        Vote("a", "b", 3, 7, 3, True, 9),
        PreVote("a", "b", 4, 7, 3),
        ReadIndex("a", "b", 3, 77),
    ]
    frames = [
        wire.hello("c", "a", 5),
        wire.raft_messages(wire.plain(sent), 1.5, 2.5),
        wire.busy_heartbeat(3),
        wire.snapshot_part([0, 7, b"manifest"]),
        wire.published([(True, b"channel", b"message")], 77, 0),
        wire.published([(False, b"channel", b"message")], 77, 5),
    ]
    record, _ = codec.encode_entry(entry, 1)
    keyspace = Keyspace()
    keyspace.tables.scripts.texts = {b"a" * 40: b"return 1"}
    manifest = Manifest(120, 3, 100, 5, b"d" * 16, (80, Configuration(frozenset({"a", "b"}))))
    whole = msgpack.packb((0, [b"k", b"n"], [b"v", (b"list", b"quicklist", [b"1", b"2"])], [0, 99]))
    pieces = msgpack.packb((1, b"k", b"hash", b"listpack", 99))
    return {
        "requests": [
            b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n" * 3,
            b"PING\r\nSET k 'v w'\r\n",
            b"*1\r\n$-1\r\n*-1\r\n",
        ],
        "frames": [*frames, *(frame[wire.HEAD.size :] for frame in frames), b"".join(frames)],
        "journal": [
            record,
            record[4:],
            codec.encode_hard(codec.Hard(3, "node1", 5, True)),
            codec.encode_base(codec.Base(4, 2, 9)),
        ],
        "entries": [entry.data],
        "snapshot_images": [
            whole,
            pieces,
            b"\0" + whole,
            b"\2" + msgpack.packb([0, whole]),
            slot_codec.encode_globals(keyspace),
            manifest.packed(),
            manifest.packed()[6:],
        ],
        "settings": [path.read_bytes() for path in sorted((ROOT / "config").glob("*.toml"))],
        "search_queries": [
            b"@title|body:(ca* | w'r?n*' -%%dig%% ~\"cat dog\")=>{$slop: 1; $weight: 2}\nWITHSCORES",
            b"@tag:{dark blue | *os* | $word} @n:[(1 inf] | @n!=2 ismissing(@n)\nSORTBY\nn\nLIMIT\n1\n2",
            b"@place:[0 0 200 km]=>[KNN 2 @v $origin EPSILON 9 AS d]\nRETURN\n4\nd\n$..n\nAS\nn\nDIALECT\n3",
            b"@v:[VECTOR_RANGE 4 $origin]=>{$yield_distance_as: d} $word\nSCORER\nTFIDF\nFILTER\nn\n(0\n9",
        ],
        "json_paths": [
            b"$..a[0,-1]['a','b']",
            b'.a[1:5:2].*["c\\" d"]',
            b"$..[?(@.a[*] >= 1.5 && (@ != null || @.b == $.b.a.b))]",
            b"$.a[?(@ =~ $.a[5].b || @ =~ 'a{1,2}(b|c)+$')]",
            b"$..[?(@ == $.a || @..b < 'b')]..*",
        ],
        "json_texts": [b'{"a": [1e3, -0.5, 12345678901234567890123], "\\u00e9\\"[": [[true, null]]}'],
        "json_cbor": [bytes.fromhex("a3616183f93e00f6390100616262c3bc6163d855489a99993e0000803f")],
        "payloads": [payload.dump(b"value")[:-10], b"\x01\x02\x01a\x01b", b"\x12\x01\x02\x0f" + bytes(8)],
    }


@st.composite
def damaged(draw: Any, whole: list[bytes]) -> bytes:
    """Draw valid bytes with up to four kinds of damage."""
    data = bytearray(draw(st.sampled_from(whole)))
    for _ in range(draw(st.integers(0, 4))):
        at = draw(st.integers(0, len(data)))
        match draw(st.sampled_from(("flip", "set", "cut", "insert", "huge", "double", "drop"))):
            case "flip" if at < len(data):
                data[at] ^= 1 << draw(st.integers(0, 7))
            case "set" if at < len(data):
                data[at] = draw(st.integers(0, 255))
            case "cut":
                del data[at:]
            case "insert":
                data[at:at] = draw(st.binary(max_size=8))
            case "huge":
                data[at : at + 4] = draw(st.sampled_from(HUGE))
            case "double":
                data[at:at] = data[at : at + draw(st.integers(1, 40))]
            case "drop":
                del data[at : at + draw(st.integers(1, 8))]
    return bytes(data)
