"""Metadata and what else describes the cluster."""

from collections.abc import Iterator

from tests.support.apis import Api
from tests.system.interop.cases.base import Case

ACCEPTED: dict[str, str] = {
    "metadata unknown v1": "waiting",
}


def cases() -> Iterator[Case]:
    for version in (1, 5, 9, 12):
        body = {"topics": [{"name": "judged"}], "allow_auto_topic_creation": False}
        yield f"metadata v{version}", Api.Metadata, version, body
        yield f"metadata of none v{version}", Api.Metadata, version, {**body, "topics": []}
        yield f"metadata unknown v{version}", Api.Metadata, version, {**body, "topics": [{"name": f"nobody{version}"}]}
        yield f"metadata illegal v{version}", Api.Metadata, version, {**body, "topics": [{"name": "a/b"}]}
    by_id = {"topics": [{"name": None, "topic_id": b"\1" * 16}], "allow_auto_topic_creation": False}
    yield "metadata by unknown id", Api.Metadata, 12, by_id
    yield "describe cluster", Api.DescribeCluster, 1, {"endpoint_type": 1}
    yield "coordinator of a strange kind", Api.FindCoordinator, 1, {"key": "g", "key_type": 7}
