"""Virtual nodes (`tests.support.virtual_cluster`) for these tests."""

from tests.node.conftest import cluster, leader, make_cluster  # noqa: F401
