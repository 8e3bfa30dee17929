from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings
from nodes import TEST_TIMEOUT, cluster

from dayfly import Client

settings.register_profile(
    "seeded", derandomize=True, deadline=None, max_examples=200, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("seeded")


@pytest.fixture(scope="session")
def urls() -> Iterator[list[str]]:
    with cluster(2) as nodes:
        yield [node.url for node in nodes]


@pytest.fixture
def db(urls: list[str]) -> Iterator[Client]:
    with Client(urls, timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT) as client:
        yield client
