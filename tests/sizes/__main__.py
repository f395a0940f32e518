"""Keys that take 100 MB go through snapshots, a move, the archive and a restart, on nodes with 512 MB.

The exit status is 1 if a node crashes or stalls, or a limit is missed. Measuring pauses needs an idle
machine.
"""

import argparse
import signal
import sys
import traceback
from typing import Final

from tests.sizes import campaign
from tests.sizes.keys import KINDS, MB

ABOVE_DATA_MAX: Final = 150 * MB
PAUSE_MAX_S: Final = 0.5
COLUMNS: Final = "{:15}{:>8}{:>8}{:>12}{:>8}{:>8}{:>12}{:>8}  {}"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sizes", description=__doc__)
    parser.add_argument("kinds", nargs="*", metavar="KIND", help=f"{', '.join(KINDS)} (all)")
    parser.add_argument("--mb", type=int, default=100, help="memory of each key (100)")
    parser.add_argument(
        "--busy", action="store_true", help="judge by processor time, not by pauses or elections"
    )
    parser.add_argument("-v", "--verbose", action="store_true", help="report each stage")
    options = parser.parse_args()
    if unknown := [name for name in options.kinds if name not in KINDS]:
        parser.error(f"unknown kind: {unknown[0]}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that all servers are stopped

    def tell(line: str) -> None:
        if options.verbose:
            print(f"    {line}", flush=True)

    print(
        COLUMNS.format("", "data", "move", "above data", "pause", "turn", "other turn", "peak", "DUMP, COPY")
    )
    found = []
    failed = 0
    for name in options.kinds or KINDS:
        try:
            figures = campaign.run(KINDS[name], options.mb * MB, tell=tell)
        except Exception:
            print(f"{name} has failed:\n{traceback.format_exc()}", flush=True)
            failed += 1
            continue
        found.append(figures)
        data, above, peak = (f"{size // MB} MB" for size in (figures.data, figures.above_data, figures.peak))
        pause, turn, other = (f"{s:.2f} s" for s in (figures.pause_s, figures.turn_s, figures.other_turn_s))
        move = f"{figures.move_s:.1f} s"
        print(COLUMNS.format(name, data, move, above, pause, turn, other, peak, figures.copies), flush=True)

    above_data = max((each.above_data for each in found), default=0)
    turn_s = max((each.turn_s for each in found), default=0.0)
    pause_s = max((each.pause_s for each in found), default=0.0)
    verdicts = {
        f"kinds for which a node has ended or stalled: {failed}": not failed,
        f"peak memory above the data during a move: {above_data // MB} MB": above_data <= ABOVE_DATA_MAX,
        f"processor time of the longest turn during a move: {turn_s:.2f} s": turn_s <= PAUSE_MAX_S,
    }
    if not options.busy:
        elections = sum(each.elections for each in found)
        verdicts[f"elections without a restart: {elections}"] = not elections
        verdicts[f"longest pause of other slots during a move: {pause_s:.2f} s"] = pause_s <= PAUSE_MAX_S
    for text, is_reached in verdicts.items():
        print(f"{'ok   ' if is_reached else 'SHORT'} {text}")
    return 0 if all(verdicts.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
