"""PEM files as `cat` leaves them are read, and a file that cannot be read gets its cause."""

import ssl
from pathlib import Path

import pytest
import trustme

from ironkv.system import tls


@pytest.fixture(scope="module")
def authorities():
    return trustme.CA(), trustme.CA()


@pytest.mark.parametrize(
    "between",
    [b"", b" ", b"\xef\xbb\xbf", b"subject=CN=ca\n", b"# Issuer: CN=ca\n"],
    ids=["nothing", "a blank", "a BOM", "the text of openssl", "a comment"],
)
def test_blocks_that_are_joined_without_a_line_break(tmp_path: Path, authorities, between: bytes) -> None:
    file = tmp_path / "joined.pem"
    file.write_bytes(between.join(each.cert_pem.bytes().strip() for each in authorities))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_authorities(context, file)
    assert len(context.get_ca_certs()) == len(tls.verifying_context(str(file)).get_ca_certs()) == 2

    issued = authorities[0].create_child_ca().issue_cert("node1")
    file.write_bytes(
        between.join(each.bytes().strip() for each in [*issued.cert_chain_pems, issued.private_key_pem])
    )
    tls.load_certificate(context, file, None)


@pytest.mark.parametrize("fault", ["no key", "cut off"])
def test_the_error_names_the_cause(tmp_path: Path, authorities, fault: str) -> None:
    issued = authorities[0].issue_cert("node1")
    certificate = issued.cert_chain_pems[0].bytes()
    file = tmp_path / "node1.pem"
    file.write_bytes(certificate if fault == "no key" else issued.private_key_pem.bytes() + certificate[:-99])
    with pytest.raises(ssl.SSLError, match="is missing, cut off or not in PEM format"):
        tls.load_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), file, None)
