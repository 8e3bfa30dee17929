"""An OpenFeature provider: `api.set_provider_and_wait(DayflyProvider(Client(url)))`."""

import asyncio
import copy
import json
import logging
import os
import sys
from collections.abc import Callable
from typing import Any
from uuid import UUID

from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEvent, ProviderEventDetails
from openfeature.exception import ErrorCode, GeneralError
from openfeature.flag_evaluation import FlagResolutionDetails, Reason
from openfeature.provider import AbstractProvider, FeatureProvider, Metadata

from ._client import Client, check_integration
from ._errors import DayflyError
from ._flag_rules import evaluate
from ._flag_source import FlagListener, FlagSource, FlagStatus
from ._values import Fresh

__all__ = ["DayflyProvider"]

_EVENTS = {
    "ready": ProviderEvent.PROVIDER_READY,
    "stale": ProviderEvent.PROVIDER_STALE,
    "error": ProviderEvent.PROVIDER_ERROR,
}


def _resolvers(*kinds: type) -> tuple[Callable[..., Any], Callable[..., Any]]:
    """Returns the blocking and the async method for flags whose value has one of these types."""

    def resolve(
        self: Any, flag_key: str, default_value: object, evaluation_context: EvaluationContext | None = None
    ) -> Any:
        return self._resolve(flag_key, default_value, evaluation_context, *kinds)

    async def resolve_async(*args: Any, **kwargs: Any) -> Any:
        return await asyncio.to_thread(resolve, *args, **kwargs)

    return resolve, resolve_async


class DayflyProvider(AbstractProvider):
    """Resolves the flag NAME from the key `prefix + NAME`, and in an outage from its last known value.

    With `watch`, evaluations need no request, and changes cause events. By default it is off inside
    Lambda and for a Lambda function URL, where a watch would be billed. The caller closes the client.
    """

    def __init__(
        self, client: Client, *, prefix: str = "flags/", fresh: Fresh | None = None, watch: bool | None = None
    ) -> None:
        super().__init__()
        check_integration(client, prefix)
        self._prefix, self._involves_lambda = prefix, _involves_lambda(client)
        self._is_watching = not self._involves_lambda if watch is None else watch
        self._source = FlagSource(client, prefix, fresh, FlagListener(self._report_changes, self._report_status))
        # The flags whose conflict has been logged.
        self._conflicts: set[str] = set()
        # The latest text of each evaluated flag, and its definition.
        self._parsed: dict[str, tuple[str, object]] = {}

    def get_metadata(self) -> Metadata:
        return Metadata("dayfly")

    def attach(self, on_emit: Callable[[FeatureProvider, ProviderEvent, ProviderEventDetails], None]) -> None:
        super().attach(on_emit)
        # The SDK may run `initialize` in a thread, and returns default values until it ends. After
        # a fork it would never end, so the first request is made here.
        if self._is_watching:
            self._source.stop()
            # A watch is not subject to a function's staleness bound. Without its option
            # `enable-threads`, uWSGI stops the watch between requests.
            has_threads = bool(getattr(sys.modules.get("uwsgi"), "has_threads", True))
            self._source.start(may_serve_watch=has_threads and not self._involves_lambda)
        else:
            self._source.check_access()

    def initialize(self, evaluation_context: EvaluationContext) -> None:
        if failure := self._source.failure:
            raise GeneralError(f"cannot load the feature flags: {failure}") from failure

    def shutdown(self) -> None:
        self._source.stop()

    resolve_boolean_details, resolve_boolean_details_async = _resolvers(bool)
    resolve_string_details, resolve_string_details_async = _resolvers(str)
    resolve_integer_details, resolve_integer_details_async = _resolvers(int)
    resolve_float_details, resolve_float_details_async = _resolvers(float)
    resolve_object_details, resolve_object_details_async = _resolvers(dict, list)

    def _resolve(
        self, name: str, default: object, context: EvaluationContext | None, *kinds: type
    ) -> FlagResolutionDetails[Any]:
        def failure(code: ErrorCode, cause: object) -> FlagResolutionDetails[Any]:
            return FlagResolutionDetails(default, code, f"flag {name!r}: {cause}", Reason.ERROR)

        id: object = context.targeting_key if context else None
        if isinstance(id, bool) or not isinstance(id, str | int | UUID | None):
            return failure(ErrorCode.INVALID_CONTEXT, f"the targeting key must be a str, int or UUID, not {id!r}")
        try:
            stored = self._source.get(name)
        except DayflyError as error:
            return failure(ErrorCode.GENERAL, error)
        if stored.text is None:
            self._parsed.pop(name, None)
            return failure(ErrorCode.FLAG_NOT_FOUND, f"there is no key {self._prefix + name!r}")
        try:
            value, reason, variant = evaluate(name, self._parse(name, stored.text), None if id is None else str(id))
        except ValueError as error:
            return failure(ErrorCode.PARSE_ERROR, error)
        # The caller may change an object, which the definition must not share.
        value = copy.deepcopy(value)
        # JavaScript does not distinguish 2 from 2.0.
        if float in kinds and type(value) is int:
            value = float(value)
        elif int in kinds and type(value) is float and value.is_integer():
            value = int(value)
        if type(value) not in kinds:
            expected = " or ".join(kind.__name__ for kind in kinds)
            return failure(ErrorCode.TYPE_MISMATCH, f"expected {expected}, found {type(value).__name__}")
        return FlagResolutionDetails(value, reason=Reason.STALE if stored.is_stale else Reason(reason), variant=variant)

    def _parse(self, name: str, text: str) -> object:
        parsed_text, definition = self._parsed.get(name, (None, None))
        if parsed_text != text:
            definition = self._definition_of(name, json.loads(text))
        # Keeping the latest string lets the next comparison succeed by identity.
        self._parsed[name] = text, definition
        return definition

    def _definition_of(self, name: str, values_by_type: dict[str, object]) -> object:
        """Returns the value of the flag's first key, and warns once if another key has a different one."""
        first, *others = values_by_type.values()
        # All but the first are booleans, and `==` would take 1 for True.
        if any(other is not first for other in others) and name not in self._conflicts:
            self._conflicts.add(name)
            conflict = f"exists as {' and '.join(values_by_type)} with different values, of which the first applies"
            logging.getLogger("dayfly").warning("the flag %r %s; delete all but one of these keys", name, conflict)
        return first

    def _report_changes(self, names: list[str]) -> None:
        for name in names:
            self._parsed.pop(name, None)
        self.emit_provider_configuration_changed(ProviderEventDetails(flags_changed=names))

    def _report_status(self, status: FlagStatus, message: str | None) -> None:
        code = ErrorCode.GENERAL if status == "error" else None
        self.emit(_EVENTS[status], ProviderEventDetails(message=message, error_code=code))


def _involves_lambda(client: Client) -> bool:
    urls = client._requester.cluster.urls
    return "AWS_LAMBDA_RUNTIME_API" in os.environ or any(".lambda-url." in url for url in urls)
