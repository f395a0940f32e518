"""A Kubernetes of one machine. It must start in process 1 of private namespaces, and ends with that process.

It changes nothing outside them: the control groups are read-only, and the global settings of the kernel that
the kubelet checks are hidden behind plain files. So memory limits and network policies have no effect here.
"""

import json
import os
import shutil
import socket
import subprocess
import threading
from pathlib import Path
from typing import Final

import trustme

from ironkv.testing import wait_for
from tests.kubernetes.api import ADDRESS, DOMAIN, TOKEN, get, run, serve_dns
from tests.kubernetes.image import SANDBOX

NAME: Final = "machine"
PODS: Final = "10.88.0.0/24"
SOCKET: Final = "/run/containerd/containerd.sock"
START_S: Final = 300
SYSCTLS: Final = {
    "vm/overcommit_memory": 1, "vm/panic_on_oom": 0, "kernel/panic": 10, "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000, "kernel/keys/root_maxbytes": 25_000_000,
}  # fmt: skip


def start(work: Path, plugins: Path) -> None:
    """Start all parts, with their files in `work`, and wait until the machine takes pods."""
    isolate(work)
    start_containerd(work, plugins)
    start_control_plane(work)
    threading.Thread(target=serve_dns, daemon=True).start()
    start_kubelet(work)


def isolate(work: Path) -> None:
    assert os.getpid() == 1, "these mounts belong into private namespaces"
    socket.sethostname(NAME)
    (work / "log").mkdir()
    for path in ("/run", "/var/lib"):
        run("mount", "-t", "tmpfs", "tmpfs", path)
    run("mount", "--bind", work, work)
    run("mount", "--bind", work / "log", "/var/log")
    for path in ("/run", "/var/lib", "/var/log", work):
        run("mount", "--make-rshared", path)
    for line in Path("/proc/mounts").read_text().splitlines():
        if line.split()[2] in ("cgroup", "cgroup2"):
            run("mount", "-o", "remount,bind,ro", line.split()[1])  # `bind`: only this view of it
    for name, value in SYSCTLS.items():
        run("mount", "--bind", _write(work / name.replace("/", "."), f"{value}\n"), f"/proc/sys/{name}")
    for words in (
        "link set lo up", "link add name cni0 address 02:00:00:00:00:01 type bridge",
        f"address add {ADDRESS}/24 dev cni0", "link set cni0 up", "route add default dev cni0",
    ):  # fmt: skip
        run("ip", *words.split())


def start_containerd(work: Path, plugins: Path) -> None:
    runc = _write(work / "runc", f'#!/bin/sh\nexec {shutil.which("runc")} --rootless=true "$@"\n')
    runc.chmod(0o755)
    bridge = {
        "type": "bridge", "bridge": "cni0", "isGateway": True, "isDefaultGateway": True, "hairpinMode": True,
        "ipam": {"type": "host-local", "ranges": [[{"subnet": PODS, "gateway": ADDRESS}]]},
    }  # fmt: skip
    _write(work / "cni" / "pods.conflist", {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]})
    cri = 'plugins."io.containerd.grpc.v1.cri"'
    config = f"""
        version = 2
        disabled_plugins = ["io.containerd.internal.v1.opt"]
        [{cri}]
        sandbox_image = "{SANDBOX}"
        disable_cgroup = true
        disable_apparmor = true
        restrict_oom_score_adj = true
        [{cri}.cni]
        bin_dir = "{plugins}"
        conf_dir = "{work}/cni"
        [{cri}.containerd.runtimes.runc]
        runtime_type = "io.containerd.runc.v2"
        [{cri}.containerd.runtimes.runc.options]
        BinaryName = "{runc}"
    """
    _spawn(work, "containerd", f"--config={_write(work / 'containerd.toml', config)}")
    wait_for(Path(SOCKET).exists, "containerd", START_S)
    run("ctr", "-n", "k8s.io", "images", "import", work / "image.tar")


def start_control_plane(work: Path) -> None:
    key = _write(work / "accounts.key", trustme.CA().private_key_pem.bytes().decode())
    tokens = _write(work / "tokens.csv", f"{TOKEN},admin,admin,system:masters\n")
    cluster = {"server": f"https://{ADDRESS}:6443", "insecure-skip-tls-verify": True}
    config = _write(work / "kubeconfig", {
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": TOKEN}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    })  # fmt: skip
    _spawn(work, "etcd", "--data-dir=/var/lib/etcd", "--unsafe-no-fsync")
    _spawn(
        work, "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--cert-dir={work}/certificates",
        f"--token-auth-file={tokens}", f"--advertise-address={ADDRESS}",
        "--service-cluster-ip-range=10.96.0.0/24", "--kubelet-preferred-address-types=InternalIP",
        f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
        "--service-account-issuer=https://kubernetes.default.svc", "--authorization-mode=RBAC",
    )  # fmt: skip
    wait_for(lambda: get("/api/v1/namespaces/default"), "the API server", START_S, 1.0)
    common = f"--kubeconfig={config}", "--leader-elect=false", "--secure-port=0"
    authority = f"--root-ca-file={work}/certificates/apiserver.crt"
    _spawn(work, "kube-controller-manager", *common, authority, f"--flex-volume-plugin-dir={work}/plugins")
    _spawn(work, "kube-scheduler", *common)


def start_kubelet(work: Path) -> None:
    config = _write(work / "kubelet.json", {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": f"unix://{SOCKET}", "volumePluginDir": f"{work}/plugins",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"}, "clusterDNS": [ADDRESS], "clusterDomain": DOMAIN,
        "resolvConf": str(_write(work / "resolv.conf", "")), "syncFrequency": "10s",
        "cgroupsPerQOS": False, "enforceNodeAllocatable": [], "failCgroupV1": False, "failSwapOn": False,
        "oomScoreAdj": 0, "protectKernelDefaults": True, "localStorageCapacityIsolation": False,
        "imageGCHighThresholdPercent": 100, "evictionHard": {"memory.available": "1Mi"},
    })  # fmt: skip
    access = f"--kubeconfig={work}/kubeconfig"
    _spawn(work, "kubelet", access, f"--config={config}", f"--node-ip={ADDRESS}")
    wait_for(_takes_pods, "the kubelet", START_S, 1.0)
    _spawn(
        work, "kube-proxy", access, "--oom-score-adj=0", "--masquerade-all", "--conntrack-max-per-core=0",
        "--conntrack-tcp-timeout-established=0", "--conntrack-tcp-timeout-close-wait=0",
    )  # fmt: skip


def _takes_pods() -> bool:
    node = get(f"/api/v1/nodes/{NAME}")
    return bool(node) and not node["spec"].get("taints")


def _spawn(work: Path, program: str, *arguments: str) -> None:
    with (work / "log" / f"{program}.log").open("wb") as log:
        subprocess.Popen([program, *arguments], stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=work)


def _write(path: Path, content: object) -> Path:
    path.parent.mkdir(exist_ok=True)
    path.write_text(content if isinstance(content, str) else json.dumps(content))
    return path
