import time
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


class Clock:
    """Replaces the module `time`."""

    time = staticmethod(time.time)
    now = 0.0

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds

    async def async_sleep(self, seconds):
        self.sleep(seconds)


@pytest.fixture
def clock(monkeypatch):
    """Runs the client's retries in virtual time."""
    clock = Clock()
    for module in ("_cluster", "_drivers", "_outage", "_retries"):
        monkeypatch.setattr(f"dayfly.{module}.time", clock)
    monkeypatch.setattr("asyncio.sleep", clock.async_sleep)
    return clock


@pytest.fixture(scope="session")
def urls() -> Iterator[list[str]]:
    with cluster(2) as nodes:
        yield [node.url for node in nodes]


@pytest.fixture
def db(urls: list[str]) -> Iterator[Client]:
    with Client(urls, timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT) as client:
        yield client
