"""`ironkv queues`, and the table of queues in the overview of `ironkv dump` (`listing`)."""

from ironkv.cli.subcommand import Heading, Subcommand

_OF_JOBS = ("--running", "--delayed", "--failed", "-n", "--count", "--db", "--kind")
_SOURCES = ("--from", "--dir", "-h", "--host", "-p", "--port", "-u", "--url")

SUBCOMMANDS = (
    Subcommand(
        Heading.MANAGE,
        "queues",
        f"{__name__}.queues",
        "Show the job queues, or the jobs of one",
        word_options=(*_OF_JOBS, *_SOURCES),
    ),
)
