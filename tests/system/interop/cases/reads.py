"""Reading: fetches, offsets, epochs, configs."""

from collections.abc import Iterator

from tests.support.apis import Api
from tests.system.interop.cases.base import Case, fetch, offsets

ACCEPTED: dict[str, str] = {
    f"fetch {offset} v{version}": "offsets out of range" for offset in (8, 9, -1, 100) for version in (4, 8, 11, 12)
}


def cases() -> Iterator[Case]:
    for version in (4, 8, 11, 12):
        for offset in (0, 3, 8, 9, -1, 100):
            yield f"fetch {offset} v{version}", Api.Fetch, version, fetch(offset)
    yield "fetch unknown", Api.Fetch, 11, fetch(0, name="nobody")
    yield "fetch unknown partition", Api.Fetch, 11, fetch(0, partition=9)
    yield "fetch newer epoch", Api.Fetch, 11, fetch(0, epoch=1000)
    yield "fetch of a session", Api.Fetch, 11, {**fetch(0), "session_id": 12345, "session_epoch": 1}
    for version in (1, 5, 7):
        for timestamp in (-1, -2, 1 << 60):
            yield f"offset {timestamp} v{version}", Api.ListOffsets, version, offsets(timestamp)
    yield "offset -3", Api.ListOffsets, 7, {**offsets(-3), "isolation_level": 0}
    yield "offset unknown", Api.ListOffsets, 7, offsets(-1, name="nobody")
    yield "offset unknown partition", Api.ListOffsets, 7, offsets(-1, partition=9)
    for epoch in (-1, 1000):
        part = {"partition": 0, "leader_epoch": epoch, "current_leader_epoch": -1}
        yield (
            f"epoch {epoch}",
            Api.OffsetForLeaderEpoch,
            3,
            {"replica_id": -1, "topics": [{"topic": "judged", "partitions": [part]}]},
        )
    unknown = [{"resource_type": 2, "resource_name": "nobody", "configuration_keys": None}]
    yield "configs of nobody", Api.DescribeConfigs, 2, {"resources": unknown}
    yield (
        "configs of no broker",
        Api.DescribeConfigs,
        2,
        {"resources": [{**unknown[0], "resource_type": 4, "resource_name": "99"}]},
    )
