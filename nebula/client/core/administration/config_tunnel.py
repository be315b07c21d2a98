"""Sends reports and orders to the nodes of 0.8.0 and earlier, which take them as configs with special names.

Once `nebula.levels.OLDEST` is above 10, only backups and mirrors of older clusters need this, and only for reports.
"""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from nebula.client.core.connections import apis

if TYPE_CHECKING:
    from nebula.wire import bodies


async def send_as_config(
    send: Callable[[Any, Any], Awaitable[Any]], request: bodies.AdministerRequest
) -> bodies.AdministerResponse:
    """Send a request with the config APIs. The result of a report is empty if the broker is not Nebula."""
    resource: dict[str, Any] = {"resource_type": request["subject_type"], "resource_name": request["subject_name"]}
    if request["is_order"]:
        resource["configs"] = [
            {"name": f"nebula.do/{request['name']}", "config_operation": 0, "value": request["value"]}
        ]
        row = (await send(apis.ALTER_CONFIGS, {"resources": [resource], "validate_only": False}))["responses"][0]
        result = row["error_message"] or ""
    else:
        resource["configuration_keys"] = [f"nebula.api/{request['name']}"]
        row = (await send(apis.DESCRIBE_CONFIGS, {"resources": [resource], "include_synonyms": False}))["results"][0]
        result = "".join(part["value"] or "" for part in row["configs"])
    return {"error_code": row["error_code"], "error_message": row["error_message"], "result": result.encode()}
