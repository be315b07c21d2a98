"""Admin requests for many topics or groups at once, in which each row succeeds or fails by itself."""

from collections.abc import Mapping
from typing import Any

from nebula.client.core.connections.apis import ApiKey, result_rows
from nebula.client.core.connections.cluster import Cluster
from nebula.errors.client import ClientError, from_kafka
from nebula.wire import errors

MessageRow = dict[str, Any]


async def send_rows(
    cluster: Cluster,
    api_key: ApiKey[Any, Any],
    field: str,
    rows: Mapping[str, MessageRow],
    other_fields: MessageRow,
    what: str,
    deadline: float,
) -> dict[str, MessageRow | ClientError]:
    """Send one request, and return the response's row or the refusal for each name. Only failed rows are retried.

    :param field: the request's field for the rows. `other_fields` has its other fields.
    :param what: describes the request in errors, before a row's name.
    :raises ClientError: some rows have not received a final response in time.
    """
    outcomes: dict[str, MessageRow | ClientError] = {}

    async def ask() -> None:
        body = {field: [row for name, row in rows.items() if name not in outcomes], **other_fields}
        response = (await cluster.any_node(api_key, body, deadline)).body
        transient_error = None
        for row in result_rows(response):
            name, code = row["name" if "name" in row else "resource_name"], row["error_code"]
            text = ": ".join(filter(None, (f"{what} {name}".strip(), row.get("error_message"))))
            error = from_kafka(code, text) if code else None
            if error is not None and error.retriable and code != errors.UNKNOWN_TOPIC_OR_PARTITION:
                transient_error = error
            else:
                outcomes[name] = error or row
        if transient_error is not None:
            raise transient_error

    await cluster.retried(what, ask, deadline)
    return outcomes
