"""A single virtual node that watches its queues."""

import pytest


@pytest.fixture
def single(make_cluster):
    made = make_cluster(1).boot()
    made.elect()
    return made


@pytest.fixture
def client(single):
    return single.leader().client()
