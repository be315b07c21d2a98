"""An object store in memory, whose requests end at once."""

from nebula.buckets import ObjectMissing, StoredObject, StoreError


class MemoryBucket:
    """An `ObjectStore`."""

    def __init__(self, url="s3://events/prod"):
        self.url = url
        self.objects, self.modified_ms, self.now_ms = {}, {}, 0
        self.failing = {}
        """By operation, the prefix of the names for which it fails."""
        self.requests = []
        """The operation and the name of each request."""

    def _request(self, operation, name):
        self.requests.append((operation, name))
        if operation in self.failing and name.startswith(self.failing[operation]):
            raise StoreError(f"Cannot {operation} {name}: access denied")

    def names(self, prefix):
        return sorted(name for name in self.objects if name.startswith(prefix.rstrip("/") + "/"))

    def list(self, prefix, after="", limit=None):
        self._request("list", prefix)
        names = [name for name in self.names(prefix) if name > after][:limit]
        return [StoredObject(name, len(self.objects[name]), self.modified_ms.get(name, 0)) for name in names]

    def folders(self, prefix):
        below = (entry.name[len(prefix) + 1 :] for entry in self.list(prefix))
        return sorted({name.partition("/")[0] for name in below if "/" in name})

    def get(self, name):
        self._request("get", name)
        if name not in self.objects:
            raise ObjectMissing(name)
        return memoryview(self.objects[name])

    def get_range(self, name, start, end):
        return bytes(self.get(name)[start:end])

    def put(self, name, data):
        self._request("put", name)
        self.objects[name], self.modified_ms[name] = bytes(data), self.now_ms

    def delete(self, names):
        for name in names:
            self._request("delete", name)
            self.objects.pop(name, None)
