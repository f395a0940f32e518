"""Prefect: each job is a flow, whose task holds the only slot of a concurrency limit."""

import sys

from prefect import flow, task
from prefect.concurrency.sync import concurrency


@task
def square(number: int) -> int:
    with concurrency("slot", strict=True):
        return number * number


@flow
def job(number: int) -> int:
    return square(number)


for line in sys.stdin:
    assert job(int(line)) == int(line) ** 2
    print(line, end="", flush=True)
