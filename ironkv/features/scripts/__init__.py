"""Scripts: runs EVAL and FCALL, and every other request that needs a draft of the state.

A *script call* is one execution of a script for a client. It happens on one node, and the log holds only its
effects, never the script. So a script that runs for too long, or even crashes its process, harms no other
node.

Read `scripts` (the path of a request), `runner` (one script call), then `busy` (a call that has moved to a
thread).
"""
