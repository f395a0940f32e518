"""A client that restores streams whose one block may exceed `RESTORED_BLOCK_MAX`.

Only the leader checks that limit. `checks` would notice the other reply of a replica that did so, too.
"""

from typing import TYPE_CHECKING, Final

from tests.sim.checks import must
from tests.sim.whole.callers import Request
from tests.sim.whole.clients import SCRIPT
from tests.sim.whole.sole_writer import SoleWriter, is_error

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster

KEY: Final = b"restored stream"
PAYLOAD: Final = bytes.fromhex(
    "130110000000000000000100000000000000004049490000001e000501000101018166020001020100010001817602040102"
    "01010100018176020401020102010001817602040102010301000181760204010201040100018176020401ff050500010000"
    "0005000a000b0658298ec756be"
)
"""DUMP of a stream with five entries in one block."""
ENCODINGS: Final = {"stream-node-max-entries": 3}
"""Limit of encodings for such a run. With the default, a block of 100 entries is allowed in any case."""


class RestoringClient(SoleWriter):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, "restoring client")

    def _request(self) -> Request:
        args = [b"RESTORE", KEY, b"0", PAYLOAD, b"REPLACE"]
        return Request([self._chance.choice((args, [b"EVAL", SCRIPT, b"0", *args]))], None)

    def take(self, request: Request) -> None:
        (reply,) = request.replies
        is_expected = reply == b"OK" or is_error(reply, "UNKNOWN", "raise stream-node-max-entries")
        must(is_expected or self._is_refusal(reply), f"{self.name} is told {reply}")
