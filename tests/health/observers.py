"""The ways in which an operator learns of a problem. Each is asked as the operator would ask it."""

import contextlib
import io
import json
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from prometheus_client.parser import text_string_to_metric_families

from ironkv.admin.diagnosis.findings import INTERNAL_ERROR
from ironkv.cli.__main__ import main
from ironkv.exit_status import FAILED, TEMPORARY_FAILURE
from ironkv.testing import Node, wait_for
from tests.programs import PROMTOOL
from tests.support.alert_rules import RULES
from tests.web.conftest import TOKEN, get


class Problem(NamedTuple):
    level: str
    """`warning` or `error`."""
    subject: str
    shard: str = ""


def tool(name: str, node: Node) -> tuple[int, Any]:
    """Run `ironkv doctor` or `ironkv status`, and return its exit status and its JSON."""
    with contextlib.redirect_stdout(io.StringIO()) as out:
        status = main([name, "--json", "-p", str(node.port)])
    return status, json.loads(out.getvalue() or "null")


def console(node: Node) -> Any:
    return get(node, "/api/findings", TOKEN).json


def texts_of(problem: Problem, findings: Sequence[Any]) -> str:
    """Return the texts of the findings that are this problem."""
    return "\n".join(
        each["text"] for each in findings if Problem(each["level"], each["subject"], each["shard"]) == problem
    )


def wait_until_healthy(node: Node) -> None:
    """Wait until no observer reports an error. The machine that runs the tests may cause warnings."""
    wait_for(lambda: tool("status", node)[0] == 0, "the status has no error", pause=0.2)
    wait_for(lambda: get(node, "/health", TOKEN).status == 200, "/health has no error", pause=0.2)


def assert_all_report(problem: Problem, said: str, node: Node, directory: Path) -> None:
    """Check that all observers report a problem when they ask `node`. Its text must contain `said`."""
    is_error = problem.level == "error"
    failure = TEMPORARY_FAILURE if problem.subject == INTERNAL_ERROR else FAILED

    def doctor_reports() -> bool:
        status, findings = tool("doctor", node)
        return said in texts_of(problem, findings) and status >= (2 if is_error else 1)

    def status_reports() -> bool:
        status, document = tool("status", node)
        if is_error:
            return status == failure and any(said in each for each in document["problems"])
        return any(said in each for each in document["warnings"])

    def console_reports() -> bool:
        verdict = console(node)
        return said in texts_of(problem, verdict["findings"]) and verdict["level"] in (problem.level, "error")

    for reports in (console_reports, doctor_reports, status_reports):
        wait_for(reports, f"{reports.__name__} {problem}", pause=0.3)
    if is_error:
        assert get(node, "/health", TOKEN).status == 503
    _assert_alert(problem, get(node, "/metrics", TOKEN).text, directory)


def _assert_alert(problem: Problem, page: str, directory: Path) -> None:
    """Let promtool run the rules on one real scrape, as if it had stayed the same for six minutes."""
    series = []
    for family in text_string_to_metric_families(page):
        for sample in family.samples:
            if not sample.name.endswith("_bucket"):
                labels = "".join(
                    f",{name}={json.dumps(text)}" for name, text in sample.labels.items() if text
                )
                name = f'{sample.name}{{job="ironkv"{labels}}}'
                series.append({"series": name, "values": f"{sample.value:f}x6"})
    severity = "critical" if problem.level == "error" else "warning"
    alerts = (
        f'ALERTS{{alertstate="firing",severity="{severity}",subject="{problem.subject}",'
        f'shard="{problem.shard}"}}'
    )
    check = {"expr": f"max({alerts})", "eval_time": "6m", "exp_samples": [{"labels": "{}", "value": 1}]}
    case = {"interval": "1m", "input_series": series, "promql_expr_test": [check]}
    file = directory / "alerts-test.yml"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [case]}))  # JSON is YAML
    ran = subprocess.run(
        [PROMTOOL.require(), "test", "rules", file], capture_output=True, text=True, timeout=60
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
