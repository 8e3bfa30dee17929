"""A Django site with sessions, a cache, a rate limit and a flag, for `test_gevent_site.py`."""

import time

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django_ratelimit.decorators import ratelimit  # type: ignore[import-untyped]
from openfeature import api

from dayfly.django import get_client
from dayfly.openfeature import DayflyProvider

settings.configure(
    SECRET_KEY="test",
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF=__name__,
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    SESSION_ENGINE="dayfly.django",
    CACHES={"default": {"BACKEND": "dayfly.django_cache.DayflyCache"}},
    RATELIMIT_FAIL_OPEN=True,
)
api.set_provider_and_wait(DayflyProvider(get_client()))


def log_in(request: HttpRequest) -> JsonResponse:
    request.session["user"] = "anna"
    return JsonResponse({})


def account(request: HttpRequest) -> JsonResponse:
    return JsonResponse({"user": request.session.get("user")})


def payments() -> dict[str, object]:
    flag = api.get_client().get_boolean_details("payments", True)
    return {"payments": flag.value, "reason": flag.reason}


def shop(request: HttpRequest) -> JsonResponse:
    page = payments() | {"rendered": cache.get_or_set("rendered", time.time, None)}
    return JsonResponse(page | {"limited": getattr(request, "limited", False)})


limit = ratelimit(key="ip", rate="3/d", block=False)
urlpatterns = [path("login", log_in), path("account", account), path("shop", limit(shop))]
urlpatterns += [path("flag", lambda _: JsonResponse(payments()))]
application = get_wsgi_application()
