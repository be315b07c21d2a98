"""ApiVersions with the cluster and the node that the client means to reach (KIP-1242)."""

from collections.abc import Callable, Iterator
from typing import Any

from tests.support.apis import Api
from tests.system.interop.cases.base import Answers, Body, Case

ACCEPTED: dict[str, str] = {}
IGNORED = {"api_keys", "supported_features", "finalized_features", "finalized_features_epoch"}


def meant(**other: Any) -> Callable[[Answers], Body]:
    """A request with the IDs of the broker that gets it, except for `other`."""

    def body(answers: Answers) -> Body:
        cluster = answers["routing: the IDs"]
        ids = {"cluster_id": cluster["cluster_id"], "node_id": cluster["brokers"][0]["broker_id"]}
        return {"client_software_name": "t", "client_software_version": "1", **ids, **other}

    return body


def cases() -> Iterator[Case]:
    yield "routing: the IDs", Api.DescribeCluster, 1, {"endpoint_type": 1}
    yield "routing: this node", Api.ApiVersions, 5, meant()
    yield "routing: any node", Api.ApiVersions, 5, meant(cluster_id=None, node_id=-1)
    yield "routing: another node", Api.ApiVersions, 5, meant(node_id=99)
    yield "routing: a negative node ID", Api.ApiVersions, 5, meant(node_id=-2)
    yield "routing: another cluster", Api.ApiVersions, 5, meant(cluster_id="other")
    yield "routing: an empty cluster ID", Api.ApiVersions, 5, meant(cluster_id="")
    yield "routing: only a cluster", Api.ApiVersions, 5, meant(node_id=-1)
    yield "routing: only a node", Api.ApiVersions, 5, meant(cluster_id=None)
    yield "routing: another node and a bad name", Api.ApiVersions, 5, meant(node_id=99, client_software_name="a b")
