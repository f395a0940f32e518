"""The hostile client: it sends one attack after the other, and removes what each has left."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any, Final

from ironkv.admin.client.connection import ErrorReply
from ironkv.testing import wait_for
from tests.long_run.attacker import PASSWORD, PREFIX, USER, Attacker
from tests.long_run.attacks import Attack
from tests.long_run.clients import LIMIT_S, InDoubt, NotDone, failure_of
from tests.long_run.deployment import Deployment
from tests.long_run.recording import ATTACK, Recorder
from tests.sim.checks import Violation

REST_S: Final = 6.0
"""Seconds between two attacks. The rule for growth uses only the samples of this time.

On a busy machine, a quarter of an hour has had only 26 attacks, and a node may be down or lead in half.
"""
FREEING_S: Final = 1.0
"""Seconds that the nodes get to free large values, which they do in slices."""


class HostileClient:
    """Other threads may read `present` and `latest`."""

    def __init__(
        self, deployment: Deployment, recorder: Recorder, chance: Random, attacks: Sequence[Attack]
    ) -> None:
        self._deployment = deployment
        self._recorder = recorder
        self._chance = chance
        self._attacks = attacks
        self.present: str | None = None
        """Name of the attack that is under way, or whose keys are being removed."""
        self.latest: str | None = None
        """The same, but it stays until the next attack begins."""

    def run(self, over: threading.Event) -> None:
        """Send all attacks in a random order, again and again, until `over` is set.

        The order stays the same, so any time that is as long as one round has all attacks.
        """
        order = self._chance.sample(self._attacks, len(self._attacks))
        while order:
            for attack in order:
                if over.wait(REST_S):
                    return
                self.take_turn(attack)

    def take_turn(self, attack: Attack) -> None:
        """Send one attack to any node or proxy, and clean up. Raises NeverHappened."""
        deployment = self._deployment
        endpoints = deployment.proxy_endpoints
        if not deployment.is_sharded:  # the nodes of a shard redirect
            endpoints = endpoints + deployment.node_endpoints
        endpoint = self._chance.choice(endpoints)
        connect = partial(endpoint._replace(timeout_s=LIMIT_S).connect, deployment.login(USER, PASSWORD))
        kill_scripts = partial(deployment.tell_nodes, "SCRIPT", "KILL")
        self.present = self.latest = attack.name
        began_s = self._recorder.now_s
        refusals: set[str] = set()
        obstacle = None
        try:
            with contextlib.ExitStack() as stack:
                attack.send(Attacker(connect, kill_scripts, stack, refusals))
        except (NotDone, InDoubt, Violation) as error:
            obstacle = str(error)
            if isinstance(error, Violation):
                self._recorder.violation(f"the attack {attack.name} at {endpoint.name}: {error}")
        self._recorder.event(
            ATTACK,
            attack.name,
            endpoint=endpoint.name,
            began=round(began_s, 2),
            obstacle=obstacle,
            refusals=sorted(refusals),
        )
        wait_for(self._clean_up, f"the keys of the attack {attack.name} are removed", LIMIT_S, 0.2)
        time.sleep(FREEING_S)
        deployment.tell_nodes("MEMORY", "PURGE")  # a node may otherwise keep 100 MB of free pages
        self.present = None

    def _clean_up(self) -> bool:
        """Try to remove all that the attacker has. Return False if a fault has prevented that."""
        deployment = self._deployment
        try:
            with deployment.proxy_endpoints[0].connect(deployment.operator) as client:
                self._remove_all(client)
        except (OSError, ErrorReply) as error:
            failure = failure_of([error])
            if isinstance(failure, Violation):
                raise failure from error
            if str(error).startswith("BUSY"):  # a script has outlived its connection
                deployment.tell_nodes("SCRIPT", "KILL")
            return False
        return True

    def _remove_all(self, client: Any) -> None:
        keys = client.call("KEYS", f"{PREFIX}*")
        for start in range(0, len(keys), 1_000):
            client.call("UNLINK", *keys[start : start + 1_000])
