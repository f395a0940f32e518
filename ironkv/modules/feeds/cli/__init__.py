"""`ironkv watch`, and the list of change feeds in the overview of `ironkv dump` (`listing`)."""

from ironkv.cli.subcommand import Heading, Subcommand

SUBCOMMANDS = (
    Subcommand(
        Heading.MANAGE,
        "watch",
        f"{__name__}.watch",
        "Print the changes of keys as they happen",
        needs_word=True,
    ),
)
