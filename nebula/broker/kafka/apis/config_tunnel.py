"""Serves reports and orders to the clients of 0.8.0, which send them as configs with special names.

Their workers, schedules and commands need this, because nodes are upgraded before applications. Delete this module
when `nebula.levels.OLDEST` is above 10, together with the exception for workers in `request_checks.config_resource`.
"""

import json
from collections.abc import Iterable
from typing import Any

from nebula.broker.control.change_refusals import ConfigRefused
from nebula.broker.kafka.apis.administer import PREFIXES, AdministerApi
from nebula.broker.kafka.apis.config_codes import SOURCE_DEFAULT, TYPES
from nebula.broker.kafka.connection import Caller
from nebula.wire import bodies

OPERATION_PREFIX, REPORT_PREFIX = "nebula.do/", "nebula.api/"
MAX_STRING_BYTES = 32_767
"""The maximum string size in the Kafka protocol. A longer report is split into several configs of the same name."""
REPORT_ROW: bodies.DescribeConfigsResponseConfigs = {
    "read_only": True, "is_sensitive": False, "is_default": False, "config_source": SOURCE_DEFAULT, "synonyms": [],
    "config_type": TYPES["string"], "documentation": None,
}  # fmt: skip


async def report_rows(
    api: AdministerApi, kind: int, keys: Iterable[str], caller: Caller
) -> list[bodies.DescribeConfigsResponseConfigs]:
    """Build the reports among the configs that are requested of a resource of this kind."""
    rows: list[bodies.DescribeConfigsResponseConfigs] = []
    prefixes = tuple(REPORT_PREFIX + each for each in PREFIXES[kind])
    for key in (each for each in keys if each.startswith(prefixes)):
        text = json.dumps(await api.report(key.removeprefix(REPORT_PREFIX), caller))  # all of it ASCII
        parts = (text[at : at + MAX_STRING_BYTES] for at in range(0, len(text), MAX_STRING_BYTES))
        rows += [{**REPORT_ROW, "name": key, "value": part} for part in parts]
    return rows


async def execute_operation(api: AdministerApi, resource: Any, caller: Caller) -> dict[str, str] | None:
    """Execute an order that was sent as a config change. Its result takes the place of the error message."""
    config, *others = resource["configs"]
    if others:
        raise ConfigRefused("An administrative operation must be the only change in its request.")
    request: bodies.AdministerRequest = {
        "subject_type": resource["resource_type"],
        "subject_name": resource["resource_name"],
        "name": config["name"].removeprefix(OPERATION_PREFIX),
        "value": config["value"] or "",
    }
    result = await api.order(request, caller)
    return None if result is None else {"error_message": json.dumps(result)}
