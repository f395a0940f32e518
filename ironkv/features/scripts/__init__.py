"""Scripts: runs EVAL and FCALL, and every other request that needs a draft of the state.

A script runs once, on the node that answers, and the log holds only its effects. However long it runs, and
even if it ends its process, it harms no other node.

Read `scripts` (the way of a request), `runner` (one run), `busy` (a run in a thread), then `crash_reports`.
"""
