"""A schema registry without HTTP. It checks backward compatibility with the server's own code."""

from collections import defaultdict

from nebula.client import NebulaClient, Settings
from nebula.client.serialization.registry import RegistryClient, parse
from nebula.errors import SchemaRefused

NOT_FOUND, INCOMPATIBLE = 40403, 409


class MemoryRegistry(RegistryClient):
    def __init__(self):
        super().__init__(Settings())
        self.schemas, self.subjects = [], defaultdict(list)

    def request(self, method, path, body, deadline):
        match path.partition("?")[0].split("/"):
            case "schemas", "ids", number:
                matching = [schema for schema in self.schemas if schema["id"] == int(number)]
            case "subjects", subject, "versions", version:
                matching = [entry for entry in self.subjects[subject] if version in ("latest", str(entry["version"]))]
            case "subjects", subject, *registers:
                matching = [entry for entry in self.subjects[subject] if entry["schema"] == body["schema"]]
                if registers and not matching:
                    return self._add(self.subjects[subject], body)
        if not matching:
            raise SchemaRefused(registry_code=NOT_FOUND)
        return matching[-1]

    def _add(self, versions, body):
        if versions and parse(self.text_of(body, 0)).cannot_read(parse(self.text_of(versions[-1], 0))):
            raise SchemaRefused(registry_code=INCOMPATIBLE)
        versions.append(body | {"id": len(self.schemas) + 1, "version": len(versions) + 1})
        self.schemas.append(versions[-1])
        return versions[-1]


def client_with_registry():
    """A client for `serializer` and `decode`, which open no connection."""
    client = NebulaClient()
    client._registry = MemoryRegistry()
    return client
