from collections.abc import Iterator

import django.conf
import pytest
from hypothesis import HealthCheck, settings
from nodes import TEST_TIMEOUT, cluster

from dayfly import Client

django.conf.settings.configure(
    SECRET_KEY="test",
    ALLOWED_HOSTS=["*"],
    SESSION_ENGINE="dayfly.django",
    CACHES={"default": {"BACKEND": "dayfly.django_cache.DayflyCache"}},
    DAYFLY_OPTIONS={"deadline": TEST_TIMEOUT},
    REST_FRAMEWORK={"UNAUTHENTICATED_USER": None, "DEFAULT_AUTHENTICATION_CLASSES": []},
)
django.setup()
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
