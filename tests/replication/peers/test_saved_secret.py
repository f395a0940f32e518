"""The encoding of the cluster secret's file does not matter, and no older node is locked out."""

import itertools

import pytest

from ironkv.replication.peers.identity import Identity
from ironkv.replication.peers.secret import is_join_proof, join_proof
from ironkv.state.tables.feature_level import LEVEL
from tests.support.secret_files import FILES, OLD, RAW, TEXT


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
