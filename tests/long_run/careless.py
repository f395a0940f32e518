"""The careless client: it sends the cases of the table, and removes what each has left."""

import contextlib
from functools import partial
from random import Random
from typing import Any, Final

from ironkv.admin.client.connection import ErrorReply
from ironkv.testing import wait_for
from tests.long_run.attacker import PASSWORD, PREFIX, USER, Attacker
from tests.long_run.attacks import Attack
from tests.long_run.clients import LIMIT_S, InDoubt, NotDone, failure_of
from tests.long_run.deployment import Deployment
from tests.long_run.recording import DETAIL, FAULT, NOTE, Recorder
from tests.sim.checks import Violation

CARELESS: Final = "careless"


class CarelessClient:
    def __init__(self, deployment: Deployment, recorder: Recorder, chance: Random) -> None:
        self._deployment = deployment
        self._recorder = recorder
        self._chance = chance

    def take_turn(self, attack: Attack) -> None:
        """Send one attack to any node or proxy, and clean up. Raises NeverHappened."""
        deployment = self._deployment
        endpoints = deployment.proxy_endpoints
        if not deployment.is_sharded:  # the nodes of a shard redirect
            endpoints = endpoints + deployment.node_endpoints
        endpoint = self._chance.choice(endpoints)
        connect = partial(endpoint._replace(timeout_s=LIMIT_S).connect, deployment.login(USER, PASSWORD))
        kill_scripts = partial(deployment.tell_nodes, "SCRIPT", "KILL")
        self._recorder.event(FAULT, f"{attack.name} at {endpoint.name}", family=CARELESS)
        refusals: set[str] = set()
        try:
            with contextlib.ExitStack() as stack:
                attack.send(Attacker(connect, kill_scripts, stack, refusals))
        except (NotDone, InDoubt) as error:
            self._recorder.event(NOTE, f"{attack.name} was not sent to its end: {error}")
            kill_scripts()  # an endless script outlives its connection
        except Violation as error:
            self._recorder.violation(f"{attack.name} at {endpoint.name}: {error}")
        self._recorder.event(DETAIL, attack.name, refusals=sorted(refusals))
        deployment.restart_ended()
        wait_for(self._clean_up, f"the keys of {attack.name} are removed", LIMIT_S, 0.2)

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
            return False
        return True

    def _remove_all(self, client: Any) -> None:
        keys = client.call("KEYS", f"{PREFIX}*")
        for start in range(0, len(keys), 1_000):
            client.call("UNLINK", *keys[start : start + 1_000])
