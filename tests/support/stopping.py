"""SIGTERM for a virtual node."""

from collections.abc import Callable

from tests.sim.whole import lifecycle
from tests.support.virtual_cluster import OpenNode


class VirtualStop:
    """The graceful stop of a node, which proceeds as the cluster's time passes. The node stays afterwards."""

    def __init__(self, node: OpenNode, done: Callable[[], None] = lambda: None) -> None:
        self._done = done
        self._node = node
        self._steps = node._hand_over()
        self.is_over = False
        self._continue()

    def _continue(self) -> None:
        try:
            with lifecycle.applied():
                self._node.scheduler._loop.call_later(self._steps.send(None) / 1000, self._continue)
        except StopIteration:
            self.is_over = True
            self._done()
