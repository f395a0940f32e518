"""Access to the Kubernetes of `machine`: its API, and a DNS server for its services."""

import contextlib
import http.client
import json
import socket
import ssl
import subprocess
from typing import Any, Final

ADDRESS: Final = "10.88.0.1"
"""Address of the machine, which is also the gateway and the DNS server of the pods."""
TOKEN: Final = "only-valid-inside-the-test"
DOMAIN: Final = "cluster.local"

_CONTEXT: Final = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_CONTEXT.check_hostname = False
_CONTEXT.verify_mode = ssl.CERT_NONE


def run(*words: object, given: str | None = None) -> str:
    """Run a program and return its output. Raises RuntimeError with its error output."""
    command = [str(word) for word in words]
    done = subprocess.run(command, input=given, capture_output=True, text=True, timeout=600, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)}: {done.stdout}{done.stderr}")
    return done.stdout


def get(path: str) -> Any:
    """Return an object of the API; an empty one if it does not exist, or if the server does not answer."""
    with contextlib.closing(http.client.HTTPSConnection(ADDRESS, 6443, timeout=20, context=_CONTEXT)) as link:
        try:
            link.request("GET", path, headers={"Authorization": f"Bearer {TOKEN}"})
            answer = link.getresponse()
            return json.load(answer) if answer.status == 200 else {}
        except OSError:
            return {}


def apply(*objects: dict[str, Any]) -> None:
    given = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    run("kubectl", "apply", "--validate=false", "-f", "-", given=given)


def addresses_of(name: str) -> list[str]:
    """Return the addresses of SERVICE.NAMESPACE.svc.DOMAIN, or of POD.SERVICE.NAMESPACE.svc.DOMAIN."""
    match name.split("."):
        case [service, namespace, "svc", "cluster", "local"]:
            found = get(f"/api/v1/namespaces/{namespace}/services/{service}").get("spec", {}).get("clusterIP")
            return [] if found in (None, "None") else [found]
        case [pod, service, namespace, "svc", "cluster", "local"]:
            path = f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"
            slices = get(f"{path}?labelSelector=kubernetes.io/service-name%3D{service}").get("items", [])
            endpoints = [endpoint for each in slices for endpoint in each.get("endpoints") or ()]
            return [each["addresses"][0] for each in endpoints if each.get("hostname") == pod]
    return []


def serve_dns() -> None:
    """Answer questions for IPv4 addresses (RFC 1035), for ever."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind((ADDRESS, 53))
        while True:
            query, client = server.recvfrom(512)
            labels = []
            at = 12
            while size := query[at]:
                labels.append(query[at + 1 : at + 1 + size].decode().lower())
                at += 1 + size
            wants_ipv4 = query[at + 1 : at + 3] == b"\0\1"
            found = addresses_of(".".join(labels)) if wants_ipv4 else []
            code = 3 if wants_ipv4 and not found else 0
            head = query[:2] + bytes([0x85, 0x80 | code, 0, 1, 0, len(found), 0, 0, 0, 0])
            records = [b"\xc0\x0c\0\1\0\1\0\0\0\1\0\4" + socket.inet_aton(each) for each in found]
            server.sendto(b"".join([head, query[12 : at + 5], *records]), client)
