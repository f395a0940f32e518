"""Buckets with versioning, malformed variables of a store, and private keys with a passphrase."""

import os
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from ironkv.modules.archive.cli import archive as archive_cli
from ironkv.modules.archive.store import encryption, uploader
from ironkv.modules.archive.store.bucket import Bucket, BucketError
from ironkv.modules.archive.store.catalog import Point, Segment, Snapshot
from ironkv.modules.archive.store.objects import Archive
from ironkv.testing import Server
from tests.modules.archive.helpers import catch_up, ironkv, uploader_of
from tests.modules.archive.s3 import S3Server

pytestmark = pytest.mark.system

URL = "s3://backups/shop"


@pytest.fixture
def store(monkeypatch):
    """Return the settings of a mock of S3 that has every object, and name it in the environment."""
    state = SimpleNamespace(version="v1", status=200, rules="", endpoint="")

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            is_rules = self.path.startswith("/backups?lifecycle=&")
            body = state.rules.encode() if is_rules else b"object"
            self.send_response(state.status if is_rules else 200)
            self.send_header("Content-Length", str(len(body)))
            if state.version:
                self.send_header("x-amz-version-id", state.version)
            self.end_headers()
            self.wfile.write(body * (self.command == "GET"))

        do_HEAD = do_GET  # noqa: N815

        def log_message(self, *words):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        state.endpoint = f"http://127.0.0.1:{server.server_port}"
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            monkeypatch.delenv(name)
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
        monkeypatch.setenv("AWS_ENDPOINT_URL", state.endpoint)
        yield state
        server.shutdown()


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("AWS_ENDPOINT_URL", "127.0.0.1:1"), ("AWS_ENDPOINT_URL_S3", "localhost"),
        ("AWS_ENDPOINT_URL_S3", ""),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1 "), ("AWS_ENDPOINT_URL", "http://127.0.0.1:port"),
        ("AWS_ACCESS_KEY_ID", "hidden\n"), ("AWS_SECRET_ACCESS_KEY", "hidden\r\n"),
        ("AWS_SESSION_TOKEN", "hid\nden"), ("AWS_REGION", "garage\n"),
    ],
)  # fmt: skip
def test_malformed_variable_is_named(store, monkeypatch, name, value):
    monkeypatch.setenv(name, value)
    with pytest.raises(BucketError, match=f"^{URL}: {name} ") as refusal:
        Bucket(URL).get("a")
    assert "hid" not in str(refusal.value)


def test_any_other_panic_is_an_error(store, monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id\n")
    monkeypatch.setattr("ironkv.modules.archive.store.bucket.variables_problem", lambda scheme: "")
    with pytest.raises(BucketError, match="check the environment variables"):
        Bucket(URL).get("a")


def test_endpoint_for_s3_alone_may_use_http(store, monkeypatch):
    monkeypatch.delenv("AWS_ENDPOINT_URL")
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", store.endpoint)
    assert Bucket(URL).get("a") == b"object"


VERSIONS = "<NoncurrentVersionExpiration><NoncurrentDays>7</NoncurrentDays></NoncurrentVersionExpiration>"
MARKERS = "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"


def rules(actions, prefix="shop/", status="Enabled"):
    return (
        '<LifecycleConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Rule>'
        f"<Status>{status}</Status><Filter><Prefix>{prefix}</Prefix></Filter>{actions}"
        "</Rule></LifecycleConfiguration>"
    )


@pytest.mark.parametrize(
    ("version", "status", "reply", "said"),
    [
        ("", 404, "<Error><Code>NoSuchLifecycleConfiguration</Code></Error>", ""),
        ("v1", 404, "<Error><Code>NoSuchLifecycleConfiguration</Code></Error>", "warning"),
        ("v1", 403, "<Error><Code>AccessDenied</Code></Error>", "note"),
        ("v1", 200, "<ListBucketResult/>", "note"),
        ("v1", 200, rules(VERSIONS + MARKERS), ""),
        ("v1", 200, rules(VERSIONS + MARKERS, prefix=""), ""),
        ("v1", 200, rules(VERSIONS), "warning"),
        ("v1", 200, rules(MARKERS), "warning"),
        ("v1", 200, rules(VERSIONS + MARKERS, prefix="logs/"), "warning"),
        ("v1", 200, rules(VERSIONS + MARKERS, status="Disabled"), "warning"),
    ],
    ids=range(10),
)
def test_versioning_needs_a_lifecycle_rule(store, capsys, version, status, reply, said):
    store.version, store.status, store.rules = version, status, reply
    archive_cli._check_lifecycle(Bucket(URL))
    assert capsys.readouterr().err.partition(":")[0] == said
    assert "AWS_ENDPOINT_URL_S3" not in os.environ


@pytest.mark.parametrize("kind", ["directory", pytest.param("s3", marks=pytest.mark.slow)])
def test_upload_after_a_pause_lists_only_the_end(kind, tmp_path, monkeypatch, request):
    url = f"file://{tmp_path}/archive"
    if kind == "s3":
        s3 = S3Server(tmp_path / "s3").__enter__()
        request.addfinalizer(s3.stop)
        for name, value in s3.environment.items():
            monkeypatch.setenv(name, value)
        url = URL
    monkeypatch.setattr(uploader, "TRUSTED_S", -1.0)
    with Server() as node, node.connect() as client, closing(uploader_of(url, node)) as running:
        catch_up(running)
        for _ in range(2):
            with monkeypatch.context() as patch:
                patch.setattr(Bucket, "sizes", lambda bucket: pytest.fail("the whole archive is listed"))
                for _ in range(3):
                    client.call("INCR", "counter")
                    catch_up(running)
            archive = running.archive
            catalog = archive.catalog()
            assert catalog.end == running.position
            running.maintenance._join_segments(archive, catalog, catalog.end.time_ms + 7_200_000)
    assert ironkv("archive", "verify", url, "-q").status == 0


@pytest.mark.parametrize(
    "names",
    [
        [],
        [Segment(5, Point(9, 1, 90)).name, Segment(10, Point(10, 1, 100)).name],
        [Segment(5, Point(9, 1, 90)).name, Segment(5, Point(9, 1, 91)).name],
        [Segment(5, Point(9, 1, 90)).name, Snapshot(Point(50, 2, 500), True, "0" * 8, 1).part(1)],
        [Segment(1, Point(20, 1, 200)).name],
    ],
)
def test_end_that_another_uploader_has_changed_is_noticed(tmp_path, names):
    archive = Archive(Bucket(f"file://{tmp_path}"))
    own = Segment(5, Point(9, 1, 90))
    archive.bucket.put(own.name, b"x")
    archive.catalog()
    assert archive.ends_with(own.end)
    archive.bucket.delete(own.name)
    for name in names:
        archive.bucket.put(name, b"x")
    assert not archive.ends_with(own.end)


SSH_KEY_WITH_PASSPHRASE = """\
-----BEGIN OPENSSH PRIVATE KEY-----
b3BlbnNzaC1rZXktdjEAAAAACmFlczI1Ni1jdHIAAAAGYmNyeXB0AAAAGAAAABAjp/vN+U
nKPQuON5dPCLupAAAAEAAAAAEAAAAzAAAAC3NzaC1lZDI1NTE5AAAAII3W3OF1gnb3y1VT
Saxm0NusZWobnH7VwGbz6m8+xOttAAAAkOMBEU7xa8wsqb4LTpDANvfvFNStjIs/CcQENT
bBzDvHFI+lki4ZKwSkzzLX2iPgSV38RdA1vA0sE+v+Tm35WH0vKf/VC4wpucE3ivFcl8Un
0eilZr4oW86cWCrDmXzgu8YhZepSKJA654q/r0ulfSGHTcyCg+39x0W9StuFOAaQkbpae0
LFbfPLu7O3O00bGA==
-----END OPENSSH PRIVATE KEY-----
"""
"""Made for this test by `ssh-keygen -t ed25519 -N pass`."""


def test_passphrase_of_a_key_is_named():
    key = rsa.generate_private_key(65537, 2048)
    locked = serialization.BestAvailableEncryption(b"pass")
    formats = serialization.PrivateFormat.TraditionalOpenSSL, serialization.PrivateFormat.PKCS8
    older = [key.private_bytes(serialization.Encoding.PEM, each, locked).decode() for each in formats]
    for text in (SSH_KEY_WITH_PASSPHRASE, *older):
        with pytest.raises(ValueError, match=r"has a passphrase.*`ssh-keygen -p -N '' -f COPY`"):
            encryption.identities(text)
    with pytest.raises(ValueError, match=r"has a passphrase.*`age --decrypt"):
        encryption.identities("-----BEGIN AGE ENCRYPTED FILE-----\n")
    with pytest.raises(ValueError, match="not a private key"):
        encryption.identities("-----BEGIN CERTIFICATE-----\n")
