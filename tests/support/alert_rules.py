"""The rules for Prometheus."""

import re
from pathlib import Path

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
RULES = DEPLOY / "prometheus" / "ironkv-alerts.yml"


def named(text: str) -> set[str]:
    return set(re.findall(r"\bironkv_[a-z_]+", text))
