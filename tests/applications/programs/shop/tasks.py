"""Tasks of the site. Each run of `record` appends its word to the file `done`."""

from pathlib import Path

from celery import shared_task


@shared_task
def record(word):
    with Path("done").open("a") as done:
        print(word, file=done)


@shared_task(ignore_result=False)
def square(number):
    return number * number


@shared_task
def record_sum(numbers):
    record(f"sum-{sum(numbers)}")
