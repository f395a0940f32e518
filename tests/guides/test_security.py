"""The procedures of security.md, on real processes and under load."""

import json
import re
import shlex
import ssl
import textwrap
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trustme

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.admin.diagnosis.findings import Level
from ironkv.admin.diagnosis.judgment import judge
from ironkv.cli.online.shard_queries import read_cluster
from ironkv.testing import Cluster, free_ports, wait_for
from tests.cluster.conftest import CALM
from tests.guides.deployment import Deployment, Style, configure, restart, start_proxy
from tests.guides.sections import Section, commands_in, shell
from tests.health.observers import Problem, texts_of, tool
from tests.programs import ANY_REDIS
from tests.support.certificates import MountedSecret, for_clients_only, for_servers_only
from tests.support.real_nodes import section
from tests.support.write_load import Pattern, WriteLoad

pytestmark = [pytest.mark.system, pytest.mark.slow]

AS_IN_THE_GUIDE = pytest.param(Style(is_mutual=False), id="as in the guide")
NIGHTLY_STYLES = [
    pytest.param(Style(is_mutual=True), id="client certificates", marks=pytest.mark.nightly),
    pytest.param(Style(is_mutual=True, shards=2), id="shards", marks=pytest.mark.nightly),
]


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as made:
        yield made


def redis_cli(page: Section, position: int) -> list[str]:
    """Return the arguments of one of the section's calls of redis-cli."""
    calls = [each for each in commands_in(page.text) if each.startswith("redis-cli")]
    return shlex.split(calls[position], comments=True)[1:]


def password_change(position: int, user: str, old: str, new: str) -> list[str]:
    """Return a command with the effect of the first or the second block of the guide's procedure."""
    return ["ACL", "SETUSER", user, f">{old}" if position == 0 else "resetpass", f">{new}"]


@pytest.mark.parametrize("user", ["app", "default"])
def test_password_is_changed_without_an_alert(tmp_path: Path, user: str) -> None:
    page = Section("security.md", "Change a password", tmp_path)
    server = {"requirepass": "of-default", "users": "app on >of-app ~* +@all", "bind": "0.0.0.0"}
    settings: Any = {**CALM, "server": server, "cluster": {"secret": "the secret of this cluster"}}
    ANY_REDIS.require()
    with Cluster(1, parent=tmp_path, settings=settings) as cluster:
        (node,) = cluster.nodes
        secret = tmp_path / "app.secret"
        add, remove = map(textwrap.dedent, re.findall("```bash\n(.*?)```", page.text, re.DOTALL))

        def run(block: str, password: str = "of-default", status: int = 0) -> None:
            block = block.replace("SETUSER app", f"SETUSER {user}")
            block = block.replace("redis-cli", f"REDISCLI_AUTH={password} redis-cli -p {node.port}")
            shell(block, tmp_path, status=status)

        def accepts(password: str) -> bool:
            with Client("127.0.0.1", node.port) as client:
                return client.pipeline([["AUTH", user, password]]) == ["OK"]

        for block in (add, remove):  # in the wrong folder
            run(block, status=2)
        assert not accepts("")
        secret.write_text(f"of-{user}\n")
        run(add)
        new = (tmp_path / "app.secret.new").read_text().strip()
        run(add)
        assert accepts(f"of-{user}")
        assert accepts(new)
        run(remove)
        run(remove, new if user == "default" else "of-default", status=2)
        assert not accepts(f"of-{user}")
        assert accepts(new)
        assert secret.read_text().strip() == new
        findings = judge(read_cluster(Access(port=node.port, user=user, password=new)))
        levels = {each.subject: each.level for each in findings}
        assert levels["users"] is Level.ADVICE
        assert not levels.keys() & {"access", "secrets"}


@pytest.mark.parametrize("style", [AS_IN_THE_GUIDE, *NIGHTLY_STYLES])
def test_certificates_and_their_authority_are_replaced(
    tmp_path: Path, stack: ExitStack, style: Style
) -> None:
    old = trustme.CA()
    new = trustme.CA()
    deployment = Deployment(tmp_path, style, old, stack)
    renewal = Section("security.md", "Renew a certificate", tmp_path)
    assert "replace the certificate and key files" in renewal.text
    replacement = Section("security.md", "Replace the certificate authority", tmp_path)
    assert "\n3. " in replacement.text
    assert "\n4. " not in replacement.text
    for issuer, *trusted in ([old], [old, old, new], [new, old, new], [new]):
        deployment.replace_files(issuer, *trusted)
        deployment.check()
    deployment.finish()


@pytest.mark.nightly
@pytest.mark.parametrize("style", [AS_IN_THE_GUIDE, *NIGHTLY_STYLES])
def test_secrets_are_rotated(tmp_path: Path, stack: ExitStack, style: Style) -> None:
    deployment = Deployment(tmp_path, style, trustme.CA(), stack)
    page = Section("security.md", "Rotate the cluster secret or the token", tmp_path)
    assert "cluster.previous_secret" in page.text
    new_secret = tmp_path / "new-secret"
    new_secret.write_text("the new secret of the nodes")
    deployment.restart_nodes(
        {
            "cluster": {"secret_file": str(new_secret), "previous_secret": (tmp_path / "secret").read_text()},
            "server": {"requirepass": "old-password", "previous_requirepass": deployment.password},
            "http": {"token": "new-token", "previous_token": deployment.token},
        }
    )
    deployment.check()
    first_password = deployment.password
    deployment.password = "old-password"  # rotated in the settings, as by the Helm chart
    deployment.token = "new-token"
    deployment.restart_uploader()
    deployment.check()
    deployment.restart_nodes(
        {
            "cluster": {"previous_secret": ""},
            "server": {"previous_requirepass": ""},
            "http": {"previous_token": ""},
        }
    )
    deployment.check()

    with deployment.connect_to_sidecar() as client:
        with pytest.raises(ErrorReply, match="WRONGPASS"):
            client.authenticate(first_password)
        client.call(*password_change(0, "default", "old-password", "new-password"))
    deployment.check()
    deployment.password = "new-password"
    for node in deployment.nodes:
        node.environment = {**(node.environment or {}), "IRONKV_PASSWORD": deployment.password}
    deployment.restart_uploader()
    deployment.load.wait_acknowledged(50)
    with deployment.connect_to_sidecar() as client:
        client.call(*password_change(1, "default", "old-password", "new-password"))
    deployment.check()
    deployment.finish()


@pytest.mark.nightly
def test_users_limits_and_the_audit_log_are_set_up(tmp_path: Path, stack: ExitStack) -> None:
    deployment = Deployment(tmp_path, Style(is_mutual=False), trustme.CA(), stack)
    audit = Section("security.md", "Keep an audit log", tmp_path)
    assert 'file = "audit.log"' in audit.block("toml")
    limits = Section("security.md", "Rate limits", tmp_path)
    assert "limits.rate_limit_user_commands" in limits.text
    deployment.restart_nodes({"audit": {"file": "audit.log"}, "limits": {"rate_limit_user_commands": 5_000}})

    def log_in(password: str) -> None:
        for connect in (deployment.connect_to_sidecar, deployment.connect_to_shared_proxy):
            with connect() as client:
                client.authenticate(password, "shop")
                client.call("SET", "shop:1", "sold")

    with deployment.connect_to_sidecar() as client:
        client.call(*redis_cli(Section("security.md", "Users", tmp_path), 0))
    deployment.check()
    log_in("a-long-random-password")
    with deployment.connect_to_sidecar() as client:
        for step in (0, 1):
            client.call(*password_change(step, "shop", "a-long-random-password", "new"))
    deployment.check()
    log_in("new")
    with pytest.raises(ErrorReply, match="WRONGPASS"):
        log_in("a-long-random-password")
    lines = [
        line for node in deployment.nodes for line in (node.data_dir / "audit.log").read_text().splitlines()
    ]
    assert sum("SETUSER" in json.loads(line).get("command", "") for line in lines) == 3
    deployment.finish()


def test_a_new_user_in_the_files_ends_a_lockout(tmp_path: Path, stack: ExitStack) -> None:
    line = Section("security.md", "If no administrator can log in", tmp_path).block("text").strip()
    cluster = stack.enter_context(Cluster(parent=tmp_path, settings=CALM))
    with cluster.wait_for_leader().connect() as client:
        client.call("ACL", "SETUSER", "default", "off")
    for node in cluster.nodes:
        node.stop()
        configure(node, {"server": {"users": line}})
        node.start()

    def enables_default() -> bool:
        with suppress(OSError, ErrorReply), Client("127.0.0.1", cluster.nodes[0].port) as client:
            client.authenticate("a-long-random-password", "rescue")
            return client.call("ACL", "SETUSER", "default", "on") == "OK"
        return False

    wait_for(enables_default, "the new user may change users")
    with cluster.wait_for_leader().connect() as client:
        assert client.call("SET", "k", "v") == "OK"


@pytest.mark.nightly
def test_running_cluster_gets_tls_and_its_first_secret(tmp_path: Path, stack: ExitStack) -> None:
    page = Section("security.md", "Secure a running cluster", tmp_path)
    authority = trustme.CA()
    secret = MountedSecret(tmp_path / "tls")
    secret.renew(authority)
    context = ssl.create_default_context(cafile=secret.files.authority)
    cluster = stack.enter_context(Cluster(parent=tmp_path, settings=CALM))
    tls_ports = dict(zip(cluster.nodes, free_ports(3), strict=True))
    plain_proxy, tls_proxy = free_ports(2)

    def start_load(port: int) -> WriteLoad:
        connect = partial(Client, "127.0.0.1", port, 90)
        return stack.enter_context(WriteLoad([connect], f"{port}:", Pattern(writes_per_connection=10)))

    def wait_until_served() -> None:
        cluster.wait_for_leader()
        cluster.wait_until_level()
        for load in loads:
            load.wait_acknowledged(30)

    def restart_each(settings: Any) -> None:
        for node in cluster.nodes:
            restart(node, settings(node))
            wait_until_served()
        for port in tls_ports.values():
            with Client("127.0.0.1", port, 30, context) as client:
                client.call("INCR", "direct")

    start_proxy(stack, tmp_path / "plain.log", plain_proxy, *(node.address for node in cluster.nodes))
    loads = [start_load(plain_proxy)]
    restart_each(
        lambda node: {"tls": {**section(secret), "port": tls_ports[node], "auth_clients": "optional"}}
    )
    seeds = [f"127.0.0.1:{port}" for port in tls_ports.values()]
    start_proxy(stack, tmp_path / "tls.log", tls_proxy, *seeds, "--tls", f"--cacert={secret.files.authority}")
    loads.append(start_load(tls_proxy))
    wait_until_served()

    assert "Set `cluster.allow_insecure = true`" in page.text
    (tmp_path / "secret").write_text("the first secret of all")
    for step in (
        {"allow_insecure": True},
        {"secret_file": str(tmp_path / "secret")},
        {"allow_insecure": False},
    ):
        restart_each(lambda node, step=step: {"cluster": step})
    assert [load.errors for load in loads] == [[], []]

    cluster.stop()
    for node in cluster.nodes:
        configure(node, {"tls": {"cluster": True}})
    cluster.start()
    wait_until_served()
    with cluster.connect_to_leader() as client:
        for load in loads:
            load.stop()
            assert load.check(client) == []

    stranger = cluster.nodes[2]
    restart(stranger, {"cluster": {"secret_file": ""}})
    refusal = "it has no cluster.secret, this node has one"
    wait_for(lambda: refusal in cluster.nodes[0].log_tail(), "the others refuse a node without the secret")


def test_certificates_for_servers_only_are_diagnosed_and_repaired(tmp_path: Path, stack: ExitStack) -> None:
    page = Section("security.md", "Use a certificate from a public authority", tmp_path)
    public = trustme.CA()
    private = trustme.CA()
    server = MountedSecret(tmp_path / "server")
    server.renew(public, public, private, edit=partial(for_servers_only, authority=public))
    client = MountedSecret(tmp_path / "client")
    client.renew(private, edit=partial(for_clients_only, authority=private))
    settings: Any = {**CALM, "tls": {**section(server), "cluster": True}}
    cluster = Cluster(parent=tmp_path, settings=settings)
    stack.callback(cluster.close)
    for node in cluster.nodes:
        node.start()
    wait_for(
        lambda: all((facts := node.facts()) and facts.role != "loading" for node in cluster.nodes),
        "the start",
    )

    findings = tool("doctor", cluster.nodes[0])[1]
    assert texts_of(Problem("error", "certificates"), findings).count("tls.client_cert_file") == 3
    assert "certificates of node1, node2, node3 are rejected" in texts_of(
        Problem("error", "leader"), findings
    )
    assert not texts_of(Problem("ok", "certificates"), findings)
    assert "was lost" not in str(findings)
    assert "tls.client_cert_file" in cluster.nodes[0].log_path.read_text()
    newcomer = cluster.newcomer("node4", cluster.nodes[0])
    newcomer.start()
    assert newcomer.exit_status(30) == 64
    assert "tls.client_cert_file" in newcomer.log_tail(1)

    assert "client_cert_file" in page.block("toml")
    files = client.files
    for node in cluster.nodes:
        with node.connect() as connection:
            connection.call(
                "CONFIG", "SET", "tls-client-cert-file", files.certificate, "tls-client-key-file", files.key
            )
    cluster.start()
    cluster.write("SET", "a", "1")
    assert texts_of(Problem("ok", "certificates"), tool("doctor", cluster.nodes[0])[1])
