"""The environment of the image, and the compose file."""

import re
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).resolve().parents[2]
DOCKER = ROOT / "deploy" / "docker"


def image_environment() -> dict[str, str]:
    (words,) = re.findall(r"^ENV ((?:.*\\\n)*.*)$", (DOCKER / "Dockerfile").read_text(), re.MULTILINE)
    return dict(word.split("=", 1) for word in words.replace("\\\n", " ").split())


def compose() -> dict[str, Any]:
    found: dict[str, Any] = yaml.safe_load((DOCKER / "compose.yaml").read_text())
    return found
