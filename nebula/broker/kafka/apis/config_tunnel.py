"""Reports and administrative operations that have no Kafka API, and travel as configs with special names.

A report is requested with DescribeConfigs, and an operation is sent as a config change. Both thus use the client's
authentication and ACLs, and work from machines that cannot reach the node's HTTP port.
"""

import json
from collections.abc import Iterable
from typing import TYPE_CHECKING

from nebula.broker.control.change_refusals import ConfigRefused
from nebula.broker.kafka.apis.config_codes import (
    RESOURCE_GROUP,
    SOURCE_DEFAULT,
    TYPES,
)
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.operations import AdminOperations
from nebula.broker.kafka.refusals import CODES, CallRefused
from nebula.cluster.access.acls import Resource as Resource
from nebula.model import NebulaError
from nebula.wire import bodies

if TYPE_CHECKING:
    ConfigResource = bodies.AlterConfigsRequestResources | bodies.IncrementalAlterConfigsRequestResources

OPERATION_PREFIX = "nebula.do/"
"""The config name prefix of administrative operations. The operation's name follows."""
REPORT_PREFIX = "nebula.api/"
"""The config name prefix of reports. A path below /api follows, with its parameters."""
TOPIC_REPORT_PREFIXES = tuple(REPORT_PREFIX + each for each in ("scheduled/", "retention/", "released/", "lifetime/"))
"""The reports that may also be requested as configs of a topic.
They check the permissions on their topics themselves."""
JOBS_PATH = "jobs/"
"""The prefix of the reports and operations that travel as configs of a group. They are refused with error codes."""
MAX_STRING_BYTES = 32_767
"""The maximum string size in the Kafka protocol. A longer report is split into several configs of the same name."""


async def report_rows(
    operations: AdminOperations, keys: Iterable[str], caller: Caller
) -> list[bodies.DescribeConfigsResponseConfigs]:
    """Build the reports among the requested configs.
    An unknown or malformed path yields its error message instead."""
    rows: list[bodies.DescribeConfigsResponseConfigs] = []
    for key in keys:
        try:
            report = await operations.report(key.removeprefix(REPORT_PREFIX), caller)
        except NebulaError as error:
            if key.startswith(REPORT_PREFIX + JOBS_PATH) and isinstance(error, (CallRefused, *CODES)):
                raise
            report = {"error": {"code": error.code, "text": str(error)}}
        text = json.dumps(report)  # all of it ASCII
        rows += [
            {
                "name": key,
                "value": text[at : at + MAX_STRING_BYTES],
                "read_only": True,
                "is_sensitive": False,
                "is_default": False,
                "config_source": SOURCE_DEFAULT,
                "synonyms": [],
                "config_type": TYPES["string"],
                "documentation": None,
            }
            for at in range(0, len(text), MAX_STRING_BYTES)
        ]
    return rows


async def execute_operation(
    operations: AdminOperations, resource: ConfigResource, node_id: int, caller: Caller
) -> dict[str, str] | None:
    """Execute an operation that was sent to node `node_id` as a config change. Return any fields for the response.

    :raises ConfigRefused: it cannot be executed.
    """
    config, *others = resource["configs"]
    name = config["name"].removeprefix(OPERATION_PREFIX)
    value = config["value"] or ""
    if not others and resource["resource_type"] == RESOURCE_GROUP and name.startswith(JOBS_PATH):
        result = await operations.order(name, value, caller)
        if result is None:
            return None
        return {"error_message": json.dumps(result.value)}  # the response has no other field for a result
    if others or resource["resource_name"] != str(node_id):
        raise ConfigRefused(
            "An administrative operation must be the only change in its request, and must name the node that "
            "receives it."
        )
    try:
        await operations.order(name, value, caller)
    except NebulaError as error:
        raise ConfigRefused(str(error)) from error
    return None
