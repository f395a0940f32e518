"""Virtual nodes (`tests.node.virtual`) for these tests."""

from tests.node.conftest import make_cluster  # noqa: F401
