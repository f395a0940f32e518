"""Findings for the console: the same as those of `ironkv doctor`, from the facts of all nodes."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Mapping
from typing import TYPE_CHECKING, Any, Final

from ironkv.admin.client.shards import ShardingStatus
from ironkv.admin.diagnosis import cluster_checks, host_checks, shard_checks
from ironkv.admin.diagnosis.findings import Finding, Level
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.features.admin.info import DEFAULT, SECTIONS
from ironkv.features.cluster.status import raft_status
from ironkv.state.commands.admin.config_parameters import PARAMETERS, Password

if TYPE_CHECKING:
    from ironkv.node.node import Node

PATH: Final = "/api/facts"
COMPARED: Final = (*cluster_checks.PARAMETERS, *host_checks.PARAMETERS)

Facts = Mapping[str, Any]


def facts_of(node: Node) -> dict[str, Any]:
    """Return the facts about this node that the checks need. Passwords are masked."""
    info = {
        name: str(value)
        for section in SECTIONS
        if section in DEFAULT or section == "host"
        for name, value in node.features.info.fields(section)
    }
    return {
        "id": node.settings.node.id,
        "info": info,
        "config": {name: _value(name, node) for name in COMPARED},
        "members": [member._asdict() for member in raft_status(node.group).nodes],
    }


def _value(name: str, node: Node) -> str:
    parameter = PARAMETERS[name]
    if isinstance(parameter, Password):
        return "***" if parameter.shown_to(node.features.authorizer.accounts) else ""
    return parameter.read(node.settings)


async def timed(member: Facts, answer: Awaitable[Facts]) -> NodeStatus:
    """Return a member's status from its answer, which has its facts or an `error`."""
    sent_us = _now_us()
    facts = await answer
    back_us = _now_us()
    address = str(member["id"]), str(member["host"]), int(member["port"])
    if "error" in facts:
        return NodeStatus(*address, why=f"its HTTP port does not answer: {facts['error']}")
    return NodeStatus(
        *address, facts["info"], facts["members"], "", facts["config"],
        (sent_us + back_us) // 2, (back_us - sent_us) // 2,
    )  # fmt: skip


def _now_us() -> int:
    return time.time_ns() // 1000


async def judge(answers: Mapping[str, Awaitable[Facts]], stats: Facts) -> list[dict[str, Any]]:
    """Return what is wrong, the worst first. `answers` has the facts of each member by id."""
    nodes = await asyncio.gather(*(timed(member, answers[member["id"]]) for member in stats["nodes"]))
    found = [*cluster_checks.judge(nodes), *host_checks.judge(nodes)]
    if "shards" in stats:
        status = ShardingStatus.of({**stats["shards"], b"token": b""})
        found += shard_checks.judge(shard_checks.AllShards(status, {status.shard: nodes}))
    wrong = sorted((each for each in found if each.level is not Level.FINE), key=lambda each: -each.level)
    return [_plain(each) for each in wrong]


def _plain(finding: Finding) -> dict[str, Any]:
    return {**finding._asdict(), "level": finding.level.name.lower()}
