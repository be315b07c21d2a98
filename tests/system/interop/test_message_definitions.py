"""Nebula's schemas against the definitions of the messages in the jar of Kafka's client."""

import json
import re
import zipfile
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.wire.schema_parser import Field
from tests.system.interop.java_tools import VERSION, jars
from tests.wire.bodies import OWN_TAGS, served
from tests.wire.releases import KAFKA_4_4

TIER = "full"
NEEDS = ("java",)
ALSO_TESTS = ("wire",)

Definition = dict[str, Any]
Layout = list[tuple[Any, ...]]
"""The type, the tag and the nullability of each field of one version, with the layout of its own fields."""


def definitions() -> dict[tuple[str, int], Definition]:
    """Kafka's requests and responses, by direction and API key."""
    with zipfile.ZipFile(Path(jars()) / f"kafka-clients-{VERSION}.jar") as jar:
        texts = [jar.read(name).decode() for name in jar.namelist() if re.fullmatch(r"common/message/\w+\.json", name)]
    definitions = [json.loads(re.sub(r"(?m)^\s*//.*$", "", text)) for text in texts]
    return {
        (definition["type"], definition["apiKey"]): definition for definition in definitions if "apiKey" in definition
    }


def within(versions: str, version: int) -> bool:
    """Whether a version is in a range such as "3+", "0-5", "2" or "none"."""
    if versions == "none":
        return False
    low, _, high = versions.rstrip("+").partition("-")
    return int(low) <= version and (versions.endswith("+") or version <= int(high or low))


def kafka_layout(fields: list[Definition], structs: dict[str, list[Definition]], version: int) -> Layout:
    """:param structs: the fields of the message's common structs, by name."""
    rows = []
    for field in fields:
        if within(field["versions"], version):
            name, is_array = field["type"].removeprefix("[]"), field["type"].startswith("[]")
            inner = field.get("fields") or structs.get(name, [])
            kind = ("[]" if is_array else "{}") if inner else name + "[]" * is_array
            nullable = within(field.get("nullableVersions", "none"), version)
            tag = int(field["tag"]) if "tag" in field else None
            rows.append((kind, tag, nullable, kafka_layout(inner, structs, version)))
    return in_wire_order(rows)


def our_layout(fields: list[Field], version: int) -> Layout:
    present = [field for field in fields if field.present(version) and (field.tag or 0) < OWN_TAGS]
    return in_wire_order([(f.type, f.tag, f.may_be_null(version), our_layout(f.fields, version)) for f in present])


def in_wire_order(rows: Layout) -> Layout:
    """Tagged fields follow the others, in the order of their tags."""
    return sorted(rows, key=lambda row: -1 if row[1] is None else row[1])


class DefinitionTests(SynchronousTestCase):
    """Every message that is served, at every version."""

    def setUp(self) -> None:
        self.kafka = definitions()

    def test_layouts(self) -> None:
        """If this failed, Java would misread a response, or be misread,
        in a version that kio and kafka-python may lack."""
        for direction, api_key, version in served():
            reference, ours = self.kafka[direction, api_key], wire.SCHEMAS[direction, api_key]
            structs = {struct["name"]: struct["fields"] for struct in reference.get("commonStructs", ())}
            self.assertEqual(
                (version >= ours.flexible_from, our_layout(ours.fields, version)),
                (within(reference["flexibleVersions"], version), kafka_layout(reference["fields"], structs, version)),
                (reference["name"], version),
            )

    def test_highest_versions(self) -> None:
        """If this failed, the quick tier would compare the served versions with those of another release
        than the reference."""
        stable = {
            api_key: int(definition["validVersions"].rpartition("-")[2])
            - definition.get("latestVersionUnstable", False)
            for (direction, api_key), definition in self.kafka.items()
            if direction == "request" and "broker" in definition.get("listeners", ())
        }
        for telemetry in (71, 72):  # advertised only with a plug-in
            del stable[telemetry]
        self.assertEqual({api_key: high for api_key, (_low, high) in KAFKA_4_4.items()}, stable)
