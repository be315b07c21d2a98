"""A simulated object store: outages, slow and lost responses, requests that arrive late, and corrupt downloads."""

import random
from collections import Counter

from nebula.buckets import TIMEOUT_S, ObjectMissing, StoredObject, StoreError
from nebula.records.tier_metadata import METADATA
from tests.support.simulator.cluster.machine import EPOCH_S

URL = "s3://bucket/nebula"
FAULTS = ("refuses", "slow", "loses responses", "late", "corrupts", "hangs")


class SimulatedBucket:
    """The store itself. `client` gives a process its `ObjectStore`."""

    def __init__(self, clock, rng: random.Random, url: str = URL) -> None:
        self.clock = clock
        self.rng = rng
        self.url = url
        self.objects: dict[str, bytes] = {}
        self.modified_ms: dict[str, int] = {}
        self.fault = ""
        """One of `FAULTS`; empty while the store works."""
        self.share = 1.0
        """The share of requests that the fault affects."""
        self.forbidden: set[str | tuple[str, str]] = set()
        """Operations that the keys do not permit: on any object, or on the one with a name."""
        self.late_s = 8.0
        """The maximum delay of a request that arrives late."""
        self.requests = Counter()
        self.faults = Counter()
        self.on_put = self.on_delete = lambda _name: None
        """Called after an object is stored, and before one is deleted."""

    def client(self, process):
        return BucketClient(self, process)

    def store(self, name: str, data: bytes) -> None:
        assert all(name.split("/")), "real stores refuse a name with an empty part"
        self.objects[name] = data
        self.modified_ms[name] = int((EPOCH_S + self.clock.now) * 1000)
        self.on_put(name)

    def remove(self, names) -> None:
        for name in names:
            if name in self.objects:
                self.on_delete(name)
                del self.objects[name]

    def names(self, prefix: str = "tiers") -> list[str]:
        return sorted(name for name in self.objects if name.startswith(prefix + "/"))


class BucketClient:
    """An `ObjectStore`. Its methods run on the threads of a simulated process."""

    def __init__(self, bucket: SimulatedBucket, process) -> None:
        self._bucket = bucket
        self._process = process
        self.url = bucket.url

    def _request(self, operation: str, act, name: str = ""):
        bucket, rng = self._bucket, self._bucket.rng
        assert self._process.get_ident() != id(None), "the reactor's thread must not wait for the store"
        bucket.requests[f"{operation} metadata" if name.startswith(METADATA) else operation] += 1
        fault = bucket.fault if rng.random() < bucket.share else ""
        bucket.faults[fault] += 1
        self._process.spend(TIMEOUT_S if fault == "hangs" else rng.expovariate(0.5 if fault == "slow" else 50))
        if fault in ("refuses", "hangs") or {operation, (operation, name)} & bucket.forbidden:
            raise StoreError(f"{self.url}: the store {fault or 'denies access'}")
        if fault == "late" and operation in ("put", "delete"):
            bucket.clock.later(rng.uniform(0.1, bucket.late_s), act)
            raise StoreError(f"{self.url}: the store did not respond in time")
        result = act()
        if fault == "loses responses":
            raise StoreError(f"{self.url}: the connection was lost")
        if fault == "corrupts" and operation == "get":
            at = rng.randrange(len(result))
            return rng.choice([result[:at], result[:at] + bytes([result[at] ^ 1]) + result[at + 1 :]])
        return result

    def get(self, name):
        def read():
            if name not in self._bucket.objects:
                raise ObjectMissing(f"{self.url}/{name} does not exist")
            return self._bucket.objects[name]

        return memoryview(self._request("get", read, name))

    def get_range(self, name, start, end):
        return bytes(self.get(name)[start:end])

    def put(self, name, data):
        self._request("put", lambda: self._bucket.store(name, bytes(data)), name)

    def delete(self, names):
        self._request("delete", lambda: self._bucket.remove(names))

    def list(self, prefix, after="", limit=None):
        bucket = self._bucket

        def read():
            names = [each for each in bucket.names(prefix) if each > after][:limit]
            return [StoredObject(each, len(bucket.objects[each]), bucket.modified_ms[each]) for each in names]

        return self._request("list", read)

    def folders(self, prefix):
        names = self._request("list", lambda: self._bucket.names(prefix))
        return sorted({name[len(prefix) + 1 :].partition("/")[0] for name in names})
