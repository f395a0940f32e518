"""Celery: a task, a delayed one and a chord, run by a real worker. `REMEDY` gives all keys a hash tag."""

import os
import subprocess
import sys

from celery import Celery, chord

app = Celery("celery_chords", broker=os.environ["URL"], backend=os.environ["URL"])
if os.environ["REMEDY"]:
    app.conf.broker_transport_options = {"global_keyprefix": "{celery}"}
    app.conf.result_backend_transport_options = {"global_keyprefix": "{celery}"}


@app.task(name="total")
def total(numbers):
    return sum(numbers)


if __name__ == "__main__":
    words = [sys.executable, "-m", "celery", "-A", "celery_chords", "worker", "--pool=solo"]
    with subprocess.Popen(words, cwd=os.path.dirname(__file__)) as worker:
        try:
            assert total.delay([1, 2]).get(timeout=60) == 3
            assert total.apply_async([[3, 4]], countdown=0.1).get(timeout=60) == 7
            assert chord(total.s([each, each]) for each in range(3))(total.s()).get(timeout=60) == 6
            assert app.control.ping(limit=1, timeout=60)
        finally:
            worker.terminate()
