"""A cluster as in production: TLS only, client certificates, and no usable user `default`."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ironkv.testing import Cluster
from tests.cluster.conftest import CALM
from tests.support.certificates import Authority

PASSWORD: Final = "the-password-of-the-operator"


@contextlib.contextmanager
def secure_cluster(folder: Path, size: int = 3) -> Iterator[tuple[Cluster, dict[str, str]]]:
    """Provide a running cluster, and the environment variables with which the tools reach it."""
    authority = Authority(folder / "authority")
    node_files = authority.files("127.0.0.1")
    client_files = authority.files("operator")
    settings = {
        **CALM,
        "server": {
            "requirepass": "a password that no tool is given",
            "users": f"operator on >{PASSWORD} ~* &* +@all",
        },
        "tls": {
            "cert_file": node_files.certificate,
            "key_file": node_files.key,
            "ca_cert_file": authority.file,
        },
    }
    login = {"IRONKV_USER": "operator", "IRONKV_PASSWORD": PASSWORD}
    cluster = Cluster(size, parent=folder, settings=settings, environment=login)
    for node in cluster.nodes:
        text = node.settings.config.read_text().replace("[tls]\n", f"[tls]\nport = {node.port}\n")
        node.settings.config.write_text(text)
        node.settings = node.settings.read(node.settings.config)
    variables = {
        **login,
        "IRONKV_ENDPOINTS": ",".join(node.address for node in cluster.nodes),
        "IRONKV_CACERT": authority.file,
        "IRONKV_CERT": client_files.certificate,
        "IRONKV_KEY": client_files.key,
    }
    with cluster:
        yield cluster, variables
