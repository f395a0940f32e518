"""The encoding of the cluster secret's file does not matter, and no older node is locked out."""

import codecs
import itertools

import pytest

from ironkv.replication.peers.identity import Identity
from ironkv.replication.peers.secret import is_join_proof, join_proof
from ironkv.state.tables.feature_level import LEVEL

TEXT = "0123456789abcdef0123"
FILES = [
    f"{TEXT}\n".encode(),
    codecs.BOM_UTF8 + f"{TEXT}\r\n".encode(),
    codecs.BOM_UTF16_LE + f"{TEXT}\r\n".encode("utf-16-le"),
    codecs.BOM_UTF16_BE + f"{TEXT}\n".encode("utf-16-be"),
]
RAW = [
    bytes(range(128, 160)),
    bytes(range(32)) + b"\n",
    codecs.BOM_UTF16_LE + bytes(range(65, 96)),
    "password".encode("utf-16"),  # long enough only with its zero bytes
]
OLD = b"the secret before the rotation"


def accepts(known, proved):
    return is_join_proof(known, join_proof(proved, b"", []), b"", [])


@pytest.mark.parametrize("previous", [(b"", b""), (OLD, b""), (b"", OLD)])
def test_nodes_agree_whatever_the_encoding(previous):
    for files in itertools.product(FILES, repeat=2):
        one, other = (
            Identity("c", "n", secret=file, previous_secret=old)
            for file, old in zip(files, previous, strict=True)
        )
        assert one.secret == TEXT.encode()
        assert accepts(other.secrets, one.secrets_to_prove(LEVEL))


@pytest.mark.parametrize("file", [*FILES, *RAW])
@pytest.mark.parametrize("previous", [b"", OLD])
def test_a_node_that_takes_the_bytes_of_the_file_connects(file, previous):
    node = Identity("c", "n", secret=file, previous_secret=previous)
    assert len(node.secret) >= 16
    for known in filter(None, (file.strip(), previous)):
        assert accepts([known], node.secrets_to_prove(6))
        assert accepts(node.secrets, [known])
    assert not accepts(node.secrets, [b"another secret of some length"])
