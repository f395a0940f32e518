"""`ironkv queues`, and the table of queues in the overview of `ironkv dump` (`listing`)."""

from ironkv.cli.subcommand import Heading, Subcommand

SUBCOMMANDS = (
    Subcommand(Heading.MANAGE, "queues", f"{__name__}.queues", "Show the job queues, or the jobs of one"),
)
