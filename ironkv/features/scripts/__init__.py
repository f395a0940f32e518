"""Runs Lua scripts (EVAL, FCALL), and other requests that are replicated by their effects.

A script runs on only one node. If it may write, that node is the leader, and the script runs on a *draft*,
which is a private copy-on-write view of the data. The Raft log then gets the writes that the script has made,
and not the script itself. So a script that runs for too long, or even crashes the process, cannot harm the
other nodes.

Read `scripts` (how a request is routed) first, then `runner` (one execution of a script), `busy` (a slow
script in a thread) and `window` (pipelines of scripts).
"""
