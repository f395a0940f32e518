"""Settings, launchers and queries for nodes that run as processes."""

import ctypes
import os
import ssl
import subprocess
import urllib.request
from collections.abc import Sequence
from typing import Any

from ironkv.admin.client.connection import Client, info
from ironkv.testing import Node
from tests.support.certificates import MountedSecret

CALM = {"raft": {"election_timeout_ms": 1_000}}
PR_CAPBSET_DROP = 24
OVERRIDING_CAPABILITIES = (1, 2)
"""CAP_DAC_OVERRIDE and CAP_DAC_READ_SEARCH, with which root ignores the permissions of files."""


def facts(client: Client) -> dict[str, str]:
    return info(client.call("INFO"))


def excess(client: Client) -> int:
    """Return the bytes that count against the limit and exceed it."""
    seen = facts(client)
    return int(seen["used_memory"]) - int(seen["maxmemory"])


def launch(words: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
    """Start a program for which the permissions of files count, even if the tests run as root."""
    libc = ctypes.CDLL(None)

    def drop_capabilities() -> None:
        if os.geteuid() == 0:
            for capability in OVERRIDING_CAPABILITIES:
                assert libc.prctl(PR_CAPBSET_DROP, capability, 0, 0, 0) == 0

    return subprocess.Popen(words, stdin=subprocess.DEVNULL, preexec_fn=drop_capabilities, **options)


def section(secret: MountedSecret) -> dict[str, str]:
    files = secret.files
    return {"cert_file": files.certificate, "key_file": files.key, "ca_cert_file": files.authority}


def host(node: Node) -> dict[str, str]:
    with node.connect() as client:
        return info(client.call("INFO", "host"))


def get(node: Node, path: str, token: str, context: ssl.SSLContext | None) -> str:
    url = f"http{'s' if context else ''}://127.0.0.1:{node.settings.http_port}{path}"
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request, timeout=20, context=context) as answer:
        return str(answer.read().decode())
