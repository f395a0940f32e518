"""Health checks of search indexes."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from ironkv.admin.diagnosis.findings import Finding, warning
from ironkv.admin.diagnosis.health_checks import HealthChecks
from ironkv.admin.diagnosis.node_status import NodeStatus


def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Report broken indexes, and documents that indexes leave out."""
    yield from _broken_indexes(nodes)
    yield from _failed_documents(nodes)


def _broken_indexes(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    for node in nodes:
        count = node.number("search_broken_indexes")
        if count > 0 and (problem := node.info.get("search_engine_problem")):
            yield warning("search", f"all queries of indexes fail on {node.id}, because {problem}")
        elif count > 0:
            name = node.info.get("search_first_broken_index", "INDEX")
            subject = f"the index {name} is" if count == 1 else f"{count} indexes, such as {name}, are"
            yield warning(
                "search",
                f"{subject} broken on {node.id}, and queries fail there. `FT.INFO {name}` at that node shows "
                "the key and the reason: change or delete the key, or drop the index",
            )


def _failed_documents(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Report documents that failed to index. Their writes have succeeded, so no client has seen an error."""
    # All nodes leave out the same keys, but one that is still building an index has not met all of them.
    worst = max(nodes, key=lambda node: node.number("search_failed_documents"), default=None)
    if worst is None or (count := worst.number("search_failed_documents")) <= 0:
        return
    documents = "1 document" if count == 1 else f"{count:,} documents"
    name = worst.info.get("search_most_failures_in", "INDEX")
    yield warning(
        "search",
        f"queries cannot find {documents}, because a value does not fit the type of its field. "
        f"`FT.INFO {name}` shows the last such key and the reason: correct or delete the key",
    )


def _note(info: Mapping[str, str]) -> str:
    count = int(info.get("search_indexes_building", 0))
    if not count:
        return ""
    return f"search indexes that the leader is building: {count:,}. Queries on them wait until they are built"


CHECKS: Final = HealthChecks(of_loaded_nodes=[judge], notes=[_note])
