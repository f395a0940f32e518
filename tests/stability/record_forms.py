"""Writes the files of a recording `forms-VERSION`, with a node of any version since 0.4.0."""

import time
from itertools import chain
from pathlib import Path

from ironkv.testing import Cluster
from tests.stability import forms
from tests.stability.record_logs import SETTINGS, Version


def record(version: Version, target: Path) -> None:
    """Record a version. Before 1.0, the chosen forms suffice to reach the behaviour of its level."""
    groups = chain(forms.chosen(), forms.drawn() if version.is_at_least("1.0") else ())
    with Cluster(1, settings=SETTINGS, environment=version.environment) as cluster:
        node = cluster.wait_for_leader()
        time.sleep(2)  # up to 0.4.0, the leader logs the feature level a moment after its election
        with node.connect() as client:
            for requests in groups:
                client.pipeline(requests)
        cluster.kill_all()
        version.keep_log(node, target / "forms")
