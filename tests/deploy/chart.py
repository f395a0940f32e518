"""Helm chart, rendered by Helm itself as a library.

`python -m tests.deploy.chart` writes the chart's values.schema.json and deploy/kubernetes/ironkv.yaml again.
"""

import json
import os
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from ironkv import __version__

DEPLOY: Final = Path(__file__).resolve().parents[2] / "deploy"
CHART: Final = DEPLOY / "helm" / "ironkv"
CHART_VERSION: Final = __version__.replace("rc", "-rc.")
"""Version of the chart and tag of the image. Helm needs Semantic Versioning, where 1.0.0rc1 is 1.0.0-rc.1."""
PLAIN: Final = DEPLOY / "kubernetes" / "ironkv.yaml"
PLAIN_VALUES: Final = DEPLOY / "kubernetes" / "values.yaml"
HEAD: Final = """\
# Written from deploy/helm/ironkv by `python -m tests.deploy.chart`; values: values.yaml beside this file.
#
#   kubectl create namespace ironkv
#   kubectl -n ironkv create secret generic ironkv --from-literal=password="$(openssl rand -hex 32)" \\
#     --from-literal=cluster-secret="$(openssl rand -hex 32)" \\
#     --from-literal=http-token="$(openssl rand -hex 32)"
#   sed "s,registry.example,YOUR-REGISTRY," deploy/kubernetes/ironkv.yaml | kubectl apply -f -
"""
SCHEMA: Final = CHART / "values.schema.json"
RULES: Final[dict[str, Any]] = {
    "onFollowerWrite": {"enum": ["forward", "redirect", "readonly", "reject"]},
    "antiAffinity": {"enum": ["required", "preferred"]},
    "tls.authClients": {"enum": ["no", "optional", "yes"]},
    "settings": {"type": "object", "additionalProperties": {"type": "object"}},
    "auth.users": {
        "type": "object",
        "propertyNames": {"pattern": "^[a-z0-9]([a-z0-9-]*[a-z0-9])?$", "not": {"const": "default"}},
        "additionalProperties": {"type": "string"},
    },
    "restore.at": {"type": ["string", "number"]},
}
"""Schemas of the values whose default does not say what is allowed."""
OF_KUBERNETES: Final = ("resources", "podSecurityContext", "securityContext")
"""Names of the maps that Kubernetes checks, and that may have other keys than their defaults."""


def schema_of(default: object, path: str) -> dict[str, Any]:
    """Return the JSON schema of one value, given its default and its name, such as `backup.enabled`."""
    if path in RULES:
        return RULES[path]
    if isinstance(default, dict) and default and path.rpartition(".")[2] not in OF_KUBERNETES:
        known = {key: schema_of(value, f"{path}.{key}".lstrip(".")) for key, value in default.items()}
        return {"type": "object", "additionalProperties": False, "properties": known}
    types = {bool: "boolean", int: "integer", str: "string", list: "array", dict: "object"}
    return {"type": types[type(default)]}


def schema() -> str:
    """Return the expected text of values.schema.json."""
    defaults = yaml.safe_load((CHART / "values.yaml").read_text())
    whole = schema_of(defaults, "")
    # `--reuse-values` omits the defaults that are newer than the release. Without this rule, the pods would
    # silently lose their security contexts, for example. `resources: null` is the usual way to ask for none.
    whole["required"] = [name for name, default in defaults.items() if default and name != "resources"]
    # A chart that has this one as a dependency passes these two.
    whole["properties"] |= {"global": {"type": "object"}, "enabled": {"type": "boolean"}}
    return json.dumps({"$schema": "http://json-schema.org/draft-07/schema#", **whole}, indent=2) + "\n"


def helm() -> Any:
    """Return the Helm library, or skip the test where there is none: its wheels are for x86-64."""
    if os.environ.get("CI"):
        import helm_python

        return helm_python
    return pytest.importorskip("helm_python", reason="no helm-python-sdk for this machine")


def rendered(
    values: dict[str, Any], name: str = "ironkv", namespace: str = "ironkv", chart: Path = CHART
) -> dict[str, str]:
    """Return the manifests by template, without empty ones and without the notes."""
    with helm().Chart.load(chart) as loaded:
        texts: dict[str, str] = loaded.render(values, name=name, namespace=namespace)
    return {
        path: text
        for path, text in sorted(texts.items())
        if path.endswith(".yaml") and yaml_of(text) != [None]
    }


def yaml_of(text: str) -> list[Any]:
    return list(yaml.safe_load_all(text)) or [None]


def objects(values: dict[str, Any], **how: Any) -> list[dict[str, Any]]:
    """Return all objects that Kubernetes receives from the chart."""
    return [each for text in rendered(values, **how).values() for each in yaml_of(text)]


def plain() -> str:
    """Return the expected text of deploy/kubernetes/ironkv.yaml."""
    texts = rendered(yaml.safe_load(PLAIN_VALUES.read_text())).values()
    body = "".join(f"---\n{text.strip()}\n" for text in texts)
    lines = [line.rstrip() for line in body.splitlines() if "app.kubernetes.io/managed-by" not in line]
    return HEAD + "\n".join(line for line in lines if "helm.sh/" not in line) + "\n"


if __name__ == "__main__":
    SCHEMA.write_text(schema())
    PLAIN.write_text(plain())
