"""Small Kubernetes API server: stores the objects that Helm creates, so that `lookup` finds them later."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import TracebackType
from typing import Any, Final, Self
from urllib.parse import urlsplit

RESOURCES: Final = {
    "v1": {"secrets": "Secret", "configmaps": "ConfigMap", "services": "Service",
           "persistentvolumeclaims": "PersistentVolumeClaim", "pods": "Pod",
           "serviceaccounts": "ServiceAccount"},
    "rbac.authorization.k8s.io/v1": {"roles": "Role", "rolebindings": "RoleBinding"},
    "apps/v1": {"statefulsets": "StatefulSet", "deployments": "Deployment"},
    "batch/v1": {"cronjobs": "CronJob", "jobs": "Job"},
    "networking.k8s.io/v1": {"networkpolicies": "NetworkPolicy"},
    "policy/v1": {"poddisruptionbudgets": "PodDisruptionBudget"},
}  # fmt: skip
"""Kind by resource, by API version."""


class KubernetesApi:
    """API server on a free port. `objects` has the stored objects by path."""

    def __init__(self) -> None:
        self.objects: dict[str, dict[str, Any]] = {}
        api = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def log_message(self, format: str, *args: object) -> None:
                """Write no log."""

            def _answer(self) -> None:
                size = int(self.headers.get("Content-Length") or 0)
                body = json.loads(self.rfile.read(size)) if size else {}
                status, answer = api.answer(self.command, urlsplit(self.path).path, body)
                text = json.dumps(answer).encode()
                self.send_response(status)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(text)))
                self.end_headers()
                self.wfile.write(text)

            do_GET = do_POST = do_PATCH = do_PUT = do_DELETE = _answer  # noqa: N815

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()

    @property
    def kubeconfig(self) -> str:
        """Client configuration, which is YAML and so may be JSON."""
        return json.dumps(
            {
                "apiVersion": "v1", "kind": "Config", "current-context": "test",
                "clusters": [
                    {"name": "test", "cluster": {"server": f"http://127.0.0.1:{self._server.server_port}"}}
                ],
                "users": [{"name": "test", "user": {}}],
                "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            }
        )  # fmt: skip

    def answer(self, method: str, path: str, body: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        """Return the status and the body for a request."""
        if method == "GET" and (found := _discovery(path)) is not None:
            return 200, found
        version, namespace, resource, name = _parts(path)
        if not resource:
            return 404, _status(404, "NotFound", path)
        kind = RESOURCES[version][resource]
        if method == "POST":
            path = f"{path}/{body['metadata']['name']}"
        if method in ("POST", "PATCH", "PUT"):
            body = _merged(self.objects.get(path, {}), body) if method == "PATCH" else body
            body["metadata"] = {
                "namespace": namespace,
                "uid": path,
                "resourceVersion": "1",
                **body["metadata"],
            }
            self.objects[path] = {"apiVersion": version, "kind": kind, **body}
            return 201 if method == "POST" else 200, self.objects[path]
        if not name:
            items = [each for place, each in self.objects.items() if place.startswith(f"{path}/")]
            return 200, {"apiVersion": version, "kind": f"{kind}List", "metadata": {}, "items": items}
        if path not in self.objects:
            return 404, _status(404, "NotFound", path)
        return 200, self.objects.pop(path) if method == "DELETE" else self.objects[path]


def _merged(old: Any, patch: Any) -> Any:
    """Apply a merge patch (RFC 7386). A whole object, as for server-side apply, replaces the old one."""
    if not (isinstance(old, dict) and isinstance(patch, dict)) or "apiVersion" in patch:
        return patch
    changed = {key: _merged(old.get(key), value) for key, value in patch.items()}
    return {key: value for key, value in (old | changed).items() if value is not None}


def _parts(path: str) -> tuple[str, str, str, str]:
    """Return API version, namespace, resource and name; empty strings for a path that is not stored here."""
    for version, resources in RESOURCES.items():
        prefix = f"/{'apis' if '/' in version else 'api'}/{version}/namespaces/"
        if path.startswith(prefix):
            namespace, resource, name = (*path.removeprefix(prefix).split("/"), "", "")[:3]
            if resource in resources:
                return version, namespace, resource, name
    return "", "", "", ""


def _discovery(path: str) -> dict[str, Any] | None:
    if path == "/version":
        return {"major": "1", "minor": "33", "gitVersion": "v1.33.0"}
    if path == "/api":
        return {"kind": "APIVersions", "versions": ["v1"]}
    if path.startswith("/openapi/v3"):
        return _openapi(path.removeprefix("/openapi/v3").strip("/"))
    groups = [
        {"groupVersion": version, "version": version.split("/")[1]} for version in RESOURCES if "/" in version
    ]
    if path == "/apis":
        return {
            "kind": "APIGroupList", "apiVersion": "v1",
            "groups": [
                {"name": each["groupVersion"].split("/")[0], "versions": [each], "preferredVersion": each}
                for each in groups
            ],
        }  # fmt: skip
    version = path.removeprefix("/apis/").removeprefix("/api/")
    if version not in RESOURCES:
        return None
    verbs = ["create", "delete", "get", "list", "patch", "update"]
    return {
        "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": version,
        "resources": [
            {"name": name, "singularName": "", "namespaced": True, "kind": kind, "verbs": verbs}
            for name, kind in RESOURCES[version].items()
        ],
    }  # fmt: skip


def _openapi(group: str) -> dict[str, Any] | None:
    """Return the least from which Helm learns that the server checks fields itself."""
    if not group:
        names = [f"{'apis' if '/' in version else 'api'}/{version}" for version in RESOURCES]
        return {"paths": {name: {"serverRelativeURL": f"/openapi/v3/{name}"} for name in names}}
    version = group.removeprefix("apis/").removeprefix("api/")
    name, _, number = version.rpartition("/")
    parameters = [{"name": "fieldValidation", "in": "query"}]
    return {
        "openapi": "3.0.0",
        "paths": {
            f"/{group}/{resource}": {
                "patch": {
                    "parameters": parameters,
                    "x-kubernetes-group-version-kind": {"group": name, "version": number, "kind": kind},
                }
            }
            for resource, kind in RESOURCES[version].items()
        },
    }


def _status(code: int, reason: str, message: str) -> dict[str, Any]:
    return {"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code, "reason": reason,
            "message": message}  # fmt: skip
