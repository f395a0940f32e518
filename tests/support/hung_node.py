"""A stand-in for a node whose event loop does not answer the HTTP thread."""

from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from typing import Any


class Hung:
    """Node whose event loop does not respond."""

    silent = 0.0
    id = "node1"
    data_dir = Path("/nowhere")
    has_password = False

    def call(self, work: Callable[[], Any]) -> Future[Any]:
        return Future()

    def stats(self) -> dict[str, Any]:
        raise AssertionError("nobody may ask for them on another thread")

    def is_open(self) -> bool:
        return not self.has_password

    def silent_s(self) -> float:
        return self.silent
