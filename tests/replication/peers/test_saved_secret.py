"""The encoding of the cluster secret's file does not matter."""

import itertools

import pytest

from ironkv.replication.peers.identity import Identity
from ironkv.replication.peers.secret import is_join_proof, join_proof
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
        assert accepts(other.secrets, one.secrets_to_prove())


@pytest.mark.parametrize("file", [*FILES, *RAW])
@pytest.mark.parametrize("previous", [b"", OLD])
def test_a_proof_of_the_bytes_of_the_file_is_accepted(file, previous):
    """A node of 1.0.0rc2 sends that proof when it joins."""
    node = Identity("c", "n", secret=file, previous_secret=previous)
    assert len(node.secret) >= 16
    for known in filter(None, (file.strip(), previous)):
        assert accepts(node.secrets, [known])
    assert not accepts(node.secrets, [b"another secret of some length"])
