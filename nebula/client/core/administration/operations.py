"""Calls the reports and orders of Nebula's nodes, for which Kafka has no API."""

import json
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Literal

from nebula.client.core.administration.config_tunnel import send_as_config
from nebula.client.core.connections import apis
from nebula.client.core.connections.cluster import Cluster
from nebula.errors.client import UnsupportedByBroker, from_kafka
from nebula.levels import ELEVENTH
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.wire import bodies

ANY_NODE = 4, ""
"""The cluster as the subject of an operation."""
UNUSED_NAME = "6f1d0c7e-nebula-probe"


def build_request(name: str, subject: tuple[int, str], value: str | None = None) -> bodies.AdministerRequest:
    """The request for a report or, with a value, for an order. The subject is a kind of resource and a name."""
    kind, subject_name = subject
    is_order = value is not None
    return {
        "is_order": is_order,
        "subject_type": kind,
        "subject_name": subject_name,
        "name": name,
        "value": value or "",
    }


async def send_operation(
    cluster: Cluster, request: bodies.AdministerRequest, deadline: float, node: int | None = None
) -> bodies.AdministerResponse:
    """Send a request once, to one node or to any."""

    async def send(api: apis.ApiKey[Any, Any], body: Any) -> Any:
        if node is None:
            return (await cluster.any_node(api, body, deadline)).body
        return (await cluster.node(node).call(api, body, cluster.timeout(deadline))).body

    await cluster.refresh([])
    if node is not None or _has_current_node(cluster):
        with suppress(UnsupportedByBroker):  # nothing was sent
            response: bodies.AdministerResponse = await send(apis.ADMINISTER, request)
            return response
    return await send_as_config(send, request)


def parse_result(response: bodies.AdministerResponse) -> Any:
    """The result of a response without an error; None if the broker is not Nebula."""
    return json.loads(bytes(response["result"]) or b"null")


def _has_current_node(cluster: Cluster) -> bool:
    return any(each.usable and each.supported_level >= ELEVENTH for each in cluster.connections("main"))


async def is_hiding(
    cluster: Cluster, kind: Literal["topics", "groups"], deadline: float, denied: Iterable[str] = ()
) -> bool:
    """Whether ACLs forbid this user to describe some topics or groups. Listings leave those out without an error.

    Kafka and the nodes of 0.8.0 do not say. They are asked for an unused name, and for the topics in `denied`: the
    names and prefixes of the ACLs that deny.
    """
    names = [UNUSED_NAME, *denied]

    async def ask() -> bool:
        await cluster.refresh([])
        if _has_current_node(cluster):
            with suppress(UnsupportedByBroker):
                request = build_request(f"hidden/{kind}", ANY_NODE)
                response = (await cluster.any_node(apis.ADMINISTER, request, deadline)).body
                if response["error_code"]:
                    raise from_kafka(response["error_code"], response["error_message"] or "")
                return parse_result(response) is not False
        if kind == "groups":
            groups: bodies.DescribeGroupsRequest = {"groups": [UNUSED_NAME]}
            (row,) = (await cluster.any_node(apis.DESCRIBE_GROUPS, groups, deadline)).body["groups"]
            return row["error_code"] == errors.GROUP_AUTHORIZATION_FAILED
        await cluster.refresh(names)
        known = cluster.metadata.topics
        return any(name in known and known[name].error == errors.TOPIC_AUTHORIZATION_FAILED for name in names)

    return await cluster.retried(f"checking the access to {kind}", ask, deadline)
