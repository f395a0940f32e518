"""A proxy process in front of real nodes, and its HTTP port."""

import contextlib
import subprocess
import sys
import urllib.request
from collections.abc import Iterator

from ironkv.testing import free_ports, surroundings, wait_for


@contextlib.contextmanager
def proxy(*words: object) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Run a proxy, and yield its process and the URL of its HTTP port once that answers."""
    [port] = free_ports(1)
    url = f"http://127.0.0.1:{port}"
    command = [sys.executable, "-m", "ironkv.cli", "proxy", "--http-port", str(port), *map(str, words)]
    with subprocess.Popen(command, env=surroundings(), stderr=subprocess.PIPE, text=True) as child:
        try:
            wait_for(lambda: child.poll() is not None or get(f"{url}/livez"), "the proxy is live", pause=0.05)
            yield child, url
        finally:
            child.kill()


def get(url: str) -> str:
    """Return the page, or nothing if it is not served."""
    try:
        with urllib.request.urlopen(url) as reply:
            return str(reply.read().decode())
    except urllib.error.HTTPError as refusal:
        refusal.close()
    except urllib.error.URLError, ConnectionError:
        pass
    return ""
