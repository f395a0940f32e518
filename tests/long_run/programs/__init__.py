"""Programs that the long run starts: the libraries in processes of their own, and a node with a wrong clock.

A library's program gets a role and a URL as arguments. It writes one JSON object on each line of its output:

    {"reply": …}      the answer to a line `[function, argument, …]` of its input
    {"failure": …}    the same, if the function has raised an error
    {"done": …}       the payload of a job that a worker has carried out
    {"error": …}      an error or a warning that the library has reported by itself

It ends when its input is closed, so it does not outlive the run.
"""

from typing import Final

TIMEOUT_S: Final = 120
"""Timeout of the producers and the web application, which never retry. It outlasts the run's long scripts.

The workers have the settings of docs/job-queues.md and nodejs.md, which the programs read from the pages.
"""
RESULT_S: Final = 60
"""Seconds for which the queues keep the result of a job."""
SLOW_JOBS: Final = "--slow-jobs"
"""A further argument for a worker that forks as usual, and needs `SLOW_JOB_S` seconds for each job."""
SLOW_JOB_S: Final = 1
