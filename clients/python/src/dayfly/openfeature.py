"""An OpenFeature provider: `api.set_provider_and_wait(DayflyProvider(Client(url)))`."""

import asyncio
import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEvent, ProviderEventDetails
from openfeature.exception import ErrorCode
from openfeature.flag_evaluation import FlagResolutionDetails, FlagValueType, Reason
from openfeature.provider import AbstractProvider, FeatureProvider, Metadata

from ._client import Client, check_integration
from ._cluster import Request
from ._errors import DayflyError
from ._flag_changes import FLAG_TYPES, FlagChanges
from ._flag_rules import evaluate
from ._values import Fresh, to_json

__all__ = ["DayflyProvider"]

_Object = Sequence[FlagValueType] | Mapping[str, FlagValueType]


class DayflyProvider(AbstractProvider):
    """Resolves the flag NAME from the key `prefix + NAME`, with one read per evaluation.

    `watch` turns change events on or off. By default they are off inside Lambda and for a Lambda
    function URL, where a watch would be billed. The caller closes the client.
    """

    def __init__(
        self, client: Client, *, prefix: str = "flags/", fresh: Fresh | None = None, watch: bool | None = None
    ) -> None:
        super().__init__()
        check_integration(client, prefix)
        self._client, self._prefix = client, prefix
        self._requester = client._requester.lenient().with_fresh(fresh)
        self._joined_token = ""
        self._is_watching = not _involves_lambda(client) if watch is None else watch
        self._changes: FlagChanges | None = None

    def get_metadata(self) -> Metadata:
        return Metadata("dayfly")

    def attach(self, on_emit: Callable[[FeatureProvider, ProviderEvent, ProviderEventDetails], None]) -> None:
        super().attach(on_emit)
        # The SDK may run `initialize` in a thread, and returns default values until it ends. After
        # a fork it would never end, so the first listing is made here.
        if self._is_watching and not self._changes:
            self._changes = FlagChanges(self._client, self._prefix, self._report)
            self._changes.start()

    def shutdown(self) -> None:
        changes, self._changes = self._changes, None
        if changes:
            changes.stop()

    def resolve_boolean_details(
        self, flag_key: str, default_value: bool, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[bool]:
        return self._resolve(flag_key, default_value, evaluation_context, bool)

    async def resolve_boolean_details_async(
        self, flag_key: str, default_value: bool, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[bool]:
        return await asyncio.to_thread(self.resolve_boolean_details, flag_key, default_value, evaluation_context)

    def resolve_string_details(
        self, flag_key: str, default_value: str, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[str]:
        return self._resolve(flag_key, default_value, evaluation_context, str)

    async def resolve_string_details_async(
        self, flag_key: str, default_value: str, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[str]:
        return await asyncio.to_thread(self.resolve_string_details, flag_key, default_value, evaluation_context)

    def resolve_integer_details(
        self, flag_key: str, default_value: int, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[int]:
        return self._resolve(flag_key, default_value, evaluation_context, int)

    async def resolve_integer_details_async(
        self, flag_key: str, default_value: int, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[int]:
        return await asyncio.to_thread(self.resolve_integer_details, flag_key, default_value, evaluation_context)

    def resolve_float_details(
        self, flag_key: str, default_value: float, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[float]:
        return self._resolve(flag_key, default_value, evaluation_context, float)

    async def resolve_float_details_async(
        self, flag_key: str, default_value: float, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[float]:
        return await asyncio.to_thread(self.resolve_float_details, flag_key, default_value, evaluation_context)

    def resolve_object_details(
        self, flag_key: str, default_value: _Object, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[_Object]:
        return self._resolve(flag_key, default_value, evaluation_context, dict, list)

    async def resolve_object_details_async(
        self, flag_key: str, default_value: _Object, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[_Object]:
        return await asyncio.to_thread(self.resolve_object_details, flag_key, default_value, evaluation_context)

    def _resolve(
        self, name: str, default: object, context: EvaluationContext | None, *kinds: type
    ) -> FlagResolutionDetails[Any]:
        def failure(code: ErrorCode, cause: object) -> FlagResolutionDetails[Any]:
            return FlagResolutionDetails(default, code, f"flag {name!r}: {cause}", Reason.ERROR)

        if changes := self._changes:
            changes.start()
        targeting_key = context.targeting_key if context else None
        if not isinstance(targeting_key, str | None):
            return failure(ErrorCode.INVALID_CONTEXT, f"the targeting key must be a str, not {targeting_key!r}")
        try:
            stored = self._read(name)
        except DayflyError as error:
            return failure(ErrorCode.GENERAL, error)
        if not stored:
            return failure(ErrorCode.FLAG_NOT_FOUND, f"there is no key {self._prefix + name!r}")
        try:
            value, reason = evaluate(name, stored[0], targeting_key)
        except ValueError as error:
            return failure(ErrorCode.PARSE_ERROR, error)
        # JavaScript does not distinguish 2 from 2.0.
        if float in kinds and type(value) is int:
            value = float(value)
        elif int in kinds and type(value) is float and value.is_integer():
            value = int(value)
        if type(value) not in kinds:
            expected = " or ".join(kind.__name__ for kind in kinds)
            return failure(ErrorCode.TYPE_MISMATCH, f"expected {expected}, found {type(value).__name__}")
        return FlagResolutionDetails(value, reason=Reason(reason))

    def _read(self, name: str) -> list[Any]:
        # Follow the client's writes. Joining a token again would bring back writes that were lost.
        if (token := self._client.session.export()) != self._joined_token:
            self._requester.session.join(token)
            self._joined_token = token
        body = to_json([{"type": type, "key": self._prefix + name} for type in FLAG_TYPES])
        response = self._client._mode.run(self._requester.send(Request("POST", "/v1/read", body=body, is_urgent=True)))
        return [item["value"] for item in response.body["values"] if "value" in item]

    def _report(self, names: list[str]) -> None:
        self.emit_provider_configuration_changed(ProviderEventDetails(flags_changed=names))


def _involves_lambda(client: Client) -> bool:
    urls = client._requester.cluster.urls
    return "AWS_LAMBDA_RUNTIME_API" in os.environ or any(".lambda-url." in url for url in urls)
