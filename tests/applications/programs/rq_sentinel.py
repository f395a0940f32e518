"""RQ: the settings file of a worker that finds Redis through Sentinel."""

import ledger

SENTINEL = ledger.SETTINGS["SENTINEL"]
