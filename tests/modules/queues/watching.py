"""Helpers that read the table of queues from virtual nodes."""

import json

from ironkv.admin.client.connection import info
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.modules.queues import checks

SECOND = 1_000
MINUTE = 60_000
CONTROL = "_kombu.binding.celery.pidbox"


def fields(node, *sections):
    client = node.client()
    text = client.call(b"INFO", *(each.encode() for each in sections))
    client.vanish()
    return info(text)


def table(node):
    """Return the rows of a node's table by name."""
    return {row["name"]: row for row in json.loads(fields(node, "queues")["queue_table"])["rows"]}


def warnings(node):
    found = checks.judge([NodeStatus(node.id, "", 0, fields(node, "everything"))])
    return [(each.subject, each.text) for each in found if each.is_problem]


def declare_celery(client, name="celery", prefix=""):
    binding = f"{name}\x06\x16\x06\x16{name}"
    client.call(b"SADD", f"{prefix}_kombu.binding.{name}".encode(), binding.encode())


def start_worker(cluster, client, name="w", prefix="", pattern="/0.celery.pidbox"):
    client.ask(f"SADD {prefix}{CONTROL} {name}")
    return cluster.leader().client().send(f"PSUBSCRIBE {prefix}{pattern}")
