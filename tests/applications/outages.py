"""Outages: workers that wait for a job must survive without a leader, as they survive a restart of Redis.

Each application runs twice: behind a proxy, and directly at the node that stays up while the majority is
lost. The workers may log what they like, but they must not exit, and must do the next job once.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from ironkv.admin.client.connection import ErrorReply
from ironkv.admin.local.nodes import Node
from ironkv.testing import Cluster, wait_for
from tests.applications.campaign import wait_for_jobs
from tests.applications.catalog import Application
from tests.applications.running import Running
from tests.proxy_process import running_proxy


def run(
    applications: Mapping[str, Application],
    cluster: Cluster,
    outage_s: float,
    say: Callable[[str], None] = print,
) -> dict[str, list[str]]:
    """Let the cluster go through three outages of `outage_s`. Return the problems of each application."""
    directory = Path(cluster.directory)
    survivor = cluster.nodes[0]
    others = cluster.nodes[1:]
    with contextlib.ExitStack() as stack:
        proxy_port = stack.enter_context(running_proxy(cluster.addresses, directory / "proxy.log"))
        running: list[Running] = []
        for way, port in {"proxy": proxy_port, "direct": cluster.addresses[0][1]}.items():
            for name, application in applications.items():
                url = f"redis://127.0.0.1:{port}/{len(running)}"
                started = Running(f"{name}-{way}", application, url, directory, interval_s=0.3)
                running.append(stack.enter_context(contextlib.closing(started)))
        working = wait_for_jobs(running)
        for what, leader, victims in (
            ("a follower loses the majority", others[0], others),
            ("the leader loses the majority", survivor, others),
            ("all nodes stop", survivor, cluster.nodes),
        ):
            for each in working:
                each.pause_feeding()
            _make_leader(cluster, leader)
            time.sleep(3)  # the workers finish their bookkeeping, and then only wait
            say(f"{what} for {outage_s:.0f} s")
            for node in victims:
                node.kill()
            time.sleep(outage_s)
            cluster.start()
            for each in working:
                each.resume_feeding()
            working = wait_for_jobs(working)
        for each in working:
            each.pause_feeding()
        return {
            each.name: each.problems(may_complain=True) + ["it does no more jobs"] * (each not in working)
            for each in running
        }


def _make_leader(cluster: Cluster, wanted: Node) -> None:
    def leads() -> bool:
        if cluster.wait_for_leader() is not wanted:
            # The node may still be catching up after the last outage.
            with contextlib.suppress(ErrorReply), cluster.connect_to_leader() as client:
                client.call("RAFT", "TRANSFER", wanted.id)
        return cluster.leader() is wanted

    wait_for(leads, f"{wanted.id} leads")
