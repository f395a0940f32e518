"""A result of an application's trial in which nothing went wrong."""

from tests.applications.load import Counts

UNHARMED = Counts(
    accepted=100, lost=0, repeated=0, reserved=0, exits=0, hanging=0, errors=7, pause_s=50.0, in_flight=4,
    was_reached=True,
)  # fmt: skip
