"""The health check and the founding job ignore HTTP_PROXY and HTTPS_PROXY. All servers here are stand-ins."""

import contextlib
import json
import re
import ssl
import subprocess
import sys
import textwrap
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.deploy.chart import DEPLOY, PLAIN
from tests.support.certificates import Authority

pytestmark = pytest.mark.system


@contextlib.contextmanager
def server(status, context=None):
    """Yield the port of a server on loopback, and the list of the methods that it has received."""
    methods = []

    class Handler(BaseHTTPRequestHandler):
        def answer(self):
            methods.append(self.command)
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            body = json.dumps({"metadata": {"annotations": {"ironkv/founded": "true"}}}).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_PATCH = do_CONNECT = answer  # noqa: N815

    with HTTPServer(("127.0.0.1", 0), Handler) as made:
        if context:
            made.socket = context.wrap_socket(made.socket, server_side=True)
        threading.Thread(target=made.serve_forever).start()
        try:
            yield made.server_port, methods
        finally:
            made.shutdown()


def run_behind_a_proxy(program, *arguments, **variables):
    with server(502) as (port, proxied):
        url = f"http://127.0.0.1:{port}"
        environment = {"HTTP_PROXY": url, "HTTPS_PROXY": url, "NO_PROXY": "127.0.0.0/8", **variables}
        result = subprocess.run(
            [sys.executable, "-c", program, *arguments], env=environment, capture_output=True, timeout=60
        )
    assert proxied == []
    return result


@pytest.mark.parametrize("status", [200, 503])
def test_health_check_of_the_image(status):
    command = re.search(r"HEALTHCHECK .*\n +CMD (.*)", (DEPLOY / "docker/Dockerfile").read_text())[1]
    with server(status) as (port, methods):
        result = run_behind_a_proxy(json.loads(command)[-1], IRONKV_HTTP_PORT=str(port))
    assert (methods, result.returncode == 0) == (["GET"], status == 200)


@pytest.mark.parametrize("method", ["GET", "PATCH"])
def test_founding_job_of_the_chart(tmp_path, method):
    authority = Authority(tmp_path / "account")
    files = authority.files("127.0.0.1")
    (authority.path / "ca.pem").rename(authority.path / "ca.crt")
    (authority.path / "token").write_text("dummy")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    program = textwrap.dedent(re.search(r"python3 -c '\n( *import json[^']*)'", PLAIN.read_text())[1])
    program, count = re.subn(r"/var/run/secrets/kubernetes.io/serviceaccount", str(authority.path), program)
    assert count == 1
    with server(200, context) as (port, methods):
        api = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(port)}
        result = run_behind_a_proxy(program, method, "ironkv", **api)
    assert (methods, result.stdout) == ([method], b"true\n")
