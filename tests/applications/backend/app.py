"""A Django application with the same route as the storefront. It prints its URL."""

import json
import os
import secrets
from wsgiref.simple_server import make_server

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, JsonResponse
from django.urls import path
from openfeature import api
from openfeature.evaluation_context import EvaluationContext

from dayfly.django import get_client
from dayfly.openfeature import DayflyProvider


def checkout(request: HttpRequest) -> JsonResponse:
    db, user = get_client(), request.headers.get("x-user", "")
    if request.method == "PUT":
        return JsonResponse(db.lwwregister("flags/checkout").set(json.loads(request.body)), safe=False)
    if request.method == "POST":
        orders = db.limiter("orders", limit=4, window=3600)
        decision = orders.peek(user) if "peek" in request.GET else orders.hit(user)
        return JsonResponse({"allowed": decision.allowed, "remaining": decision.remaining})
    return JsonResponse(api.get_client().get_string_value("checkout", "unset", EvaluationContext(user)), safe=False)


def visits(request: HttpRequest) -> JsonResponse:
    request.session["visits"] = request.session.get("visits", 0) + 1
    return JsonResponse(request.session["visits"], safe=False)


urlpatterns = [path("checkout", checkout), path("visits", visits)]

if __name__ == "__main__":
    settings.configure(
        ALLOWED_HOSTS=["127.0.0.1"],
        DAYFLY_OPTIONS={"deadline": 60},
        DAYFLY_URL=os.environ["DAYFLY_URL"],
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        ROOT_URLCONF=__name__,
        SECRET_KEY=secrets.token_hex(),
        SESSION_ENGINE="dayfly.django",
    )
    server = make_server("127.0.0.1", 0, get_wsgi_application())
    api.set_provider_and_wait(DayflyProvider(get_client()))
    print(f"http://127.0.0.1:{server.server_port}", flush=True)
    server.serve_forever()
