"""The passwords of the chart's Secret reach a node unchanged, but for a final line break."""

import hashlib
import re

import pytest

from ironkv.config.sources import load
from ironkv.features.acl.acl_file import read_users
from tests.deploy.chart import objects


@pytest.mark.parametrize("password", ["plain", "two words", "pw +@all", 'a"b'])
def test_no_password_is_read_as_rules(password):
    auth = {"existingSecret": "own", "users": {"web-shop": "~shop:* +get"}}
    values = {"image": {"repository": "example"}, "auth": auth}
    nodes = next(each for each in objects(values) if each["kind"] == "StatefulSet")
    environ = {}
    for variable in nodes["spec"]["template"]["spec"]["containers"][0]["env"]:
        if "value" in variable:  # Kubernetes replaces $(NAME)
            environ[variable["name"]] = re.sub(
                r"\$\((\w+)\)", lambda name: environ[name[1]], variable["value"]
            )
        elif variable["valueFrom"].get("secretKeyRef", {}).get("key") == "password-web-shop":
            environ[variable["name"]] = f"{password}\n"
    clean = f"web-shop on #{hashlib.sha256(password.encode()).hexdigest()} ~shop:* +get"
    assert read_users(load([], environ)) == read_users(load([], {"IRONKV_SERVER_USERS": clean}))
