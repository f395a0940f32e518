"""Checked applications behind two proxies with TLS, during partitions, kills and freezes.

It needs Linux, iptables, and the rights to make network namespaces and to mount file systems. SIGUSR1 stops
the faults early, and the final checks still follow.
"""

import argparse
import contextlib
import signal
import sys
import threading
import time
from collections import Counter
from pathlib import Path

import pytest

from bench.machine import ROOT
from tests.chaos.network import Network, NotAllowed
from tests.long_run.__main__ import NOT_RUN
from tests.long_run.recording import FAULT, MOVE, Recorder, Recording
from tests.partitions.run import PartitionRun


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.partitions", description=__doc__)
    parser.add_argument("--shards", action="store_true", help="with two shards and moves, without indexes")
    parser.add_argument("--minutes", type=float, default=60.0, help="of faults (60)")
    parser.add_argument("--rate", type=float, default=10.0, help="turns a second of each client (10)")
    parser.add_argument("--keys", type=int, default=10, help="of each type, for each of four clients (10)")
    parser.add_argument("--seed", type=int, default=int(time.time()), help="of the faults and the requests")
    parser.add_argument("--into", type=Path, help="new folder for the recording (below build/long-run)")
    return parser


def _record(recorder: Recorder, options: argparse.Namespace) -> None:
    """Make a run. Raises NotAllowed, or pytest's Skipped if disks cannot be mounted."""
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(Network(6 if options.shards else 3))
        network.enter()
        cut_short = threading.Event()
        signal.signal(signal.SIGUSR1, lambda *_: cut_short.set())
        PartitionRun(stack, recorder, options, cut_short, network).run()


def main() -> int:
    options = _parser().parse_args()
    name = f"partitions-{'shards' if options.shards else 'plain'}-{time.strftime('%Y%m%d-%H%M%S')}"
    directory = (options.into or ROOT / "build" / "long-run" / name).absolute()
    directory.mkdir(parents=True)
    print(f"seed {options.seed}; the recording and the logs are in {directory}")
    recorder = Recorder(directory)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the disks and the network are removed
    try:
        _record(recorder, options)
    except (NotAllowed, pytest.skip.Exception) as error:
        print(f"NOT RUN: {error}")
        return NOT_RUN
    if recorder.violations:
        print(f"✗ {recorder.violations} violations")
        return 1
    recording = Recording.read(directory)
    faults = Counter(event["family"] for event in recording.of_kind(FAULT))
    print(f"faults: {dict(faults)}; moves: {len(recording.of_kind(MOVE))}\n✓ no violation")
    return 0


if __name__ == "__main__":
    sys.exit(main())
