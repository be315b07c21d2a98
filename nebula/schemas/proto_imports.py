"""Resolves the imports and the type names of a Protobuf schema, including Google's and Confluent's built-in files."""

import base64
import re
from functools import cache
from importlib import import_module
from pkgutil import iter_modules
from typing import Any

from google.protobuf.descriptor_pb2 import FileDescriptorProto

from nebula.schemas.proto_descriptors import (
    DescriptorBuilder,
    DescriptorReader,
    ProtoPool,
    ProtoSymbol,
    symbols_of,
)
from nebula.schemas.proto_text import ProtoFile, ProtoParser, printed

OWN_FILE = "default"
"""The name of a schema's own file in Confluent's registry."""
DESCRIPTORS = "google/protobuf/descriptor.proto"

GOOGLE_FOLDERS = ("google/protobuf", "google/type")
CONFLUENT = {
    "confluent/type/decimal.proto": (
        "package confluent.type; message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }"
    ),
    "confluent/type/variant.proto": "package confluent.type; message Variant { bytes metadata = 1; bytes value = 2; }",
    "confluent/meta.proto": f'package confluent; import "{DESCRIPTORS}"; '
    "message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; "
    "repeated Rule rules = 4; } "
    "message Rule { string name = 1; string doc = 2; string expr = 3; string sql = 4; } "
    + " ".join(
        f"extend google.protobuf.{owner.title().replace('_', '')}Options {{ Meta {owner}_meta = 1088; }}"
        for owner in ("file", "message", "field", "enum", "enum_value")
    ),
}
"""Files that need no reference, like those in GOOGLE_FOLDERS. Their definitions can even be used without an import."""


class ProtoFiles:
    """The descriptors of a schema's file and of all that it needs.
    An import that is neither a reference nor built in is ignored."""

    def __init__(self) -> None:
        self.by_name: dict[str, Any] = {}
        """The files by name, each after those that it imports."""
        self.symbols: dict[str, ProtoSymbol] = {}
        self._add_built_in(DESCRIPTORS)

    def add(self, name: str, text: str) -> tuple[ProtoFile, DescriptorBuilder]:
        """Add a file, after its references have been added. :raises ValueError: it cannot be parsed."""
        if re.fullmatch(r"[A-Za-z0-9+/]+=*", text):
            text = self._text_of(name, FileDescriptorProto.FromString(base64.b64decode(text)))
        source = ProtoParser(text).file()
        builder = DescriptorBuilder(name, source)
        file = builder.file
        for each in file.dependency:
            self._add_built_in(each)
        self.symbols |= {each.name: each for each in reversed(list(symbols_of(file)))}

        def resolve(name: str, scope: str, kinds: tuple[str, ...]) -> ProtoSymbol | None:
            found = self.resolve(name, scope, kinds)
            if found is None and re.match(r"\.?(google|confluent)\.", name):
                self._add_built_in(_built_in_files_by_symbol().get(f".{name.removeprefix('.')}", ""))
                found = self.resolve(name, scope, kinds)
            if found is not None and found.file.name != file.name and found.file.name not in self._visible(file):
                file.dependency.append(found.file.name)
            return found

        builder.link(resolve)
        for _owner, scope, option in builder.custom_options:
            if option.path[0].startswith(("(confluent.", "(.confluent.")):
                resolve(option.path[0][1:-1], scope, ("extension",))
        self.by_name.pop(name, None)
        self.by_name[name] = file
        return source, builder

    def resolve(self, name: str, scope: str, kinds: tuple[str, ...]) -> ProtoSymbol | None:
        """The symbol that a name means. The search goes from the innermost scope outwards."""
        while True:
            found = self.symbols.get(name if name.startswith(".") else f"{scope}.{name}")
            if found is not None and found.kind in kinds:
                return found
            if not scope:
                return None
            scope = scope.rpartition(".")[0]

    def load(self, *extra_files: Any) -> ProtoPool:
        pool = ProtoPool()
        for each in (*self.by_name.values(), *extra_files):
            pool.add(each)
        return pool

    def _visible(self, file: Any) -> set[str]:
        """The files that a file imports, and those that these import publicly."""
        found: set[str] = set()
        pending = list(file.dependency)
        while pending:
            name = pending.pop()
            if name not in found and (imported := self.by_name.get(name)) is not None:
                pending += [imported.dependency[at] for at in imported.public_dependency]
            found.add(name)
        return found

    def _text_of(self, name: str, file: Any) -> str:
        file.name = name
        for each in file.dependency:
            self._add_built_in(each)
        return printed(DescriptorReader(file, self.load(file).pool).source())

    def _add_built_in(self, name: str) -> None:
        if name not in self.by_name and (file := _built_in(name)) is not None:
            for each in file.dependency:
                self._add_built_in(each)
            self.by_name[name] = file
            self.symbols = {each.name: each for each in symbols_of(file)} | self.symbols


def _built_in(name: str) -> Any:
    """The descriptor of a file that needs no reference; None for any other name."""
    return _built_in_file(name) if name in _built_in_names() else None


@cache
def _built_in_names() -> set[str]:
    packages = {folder: import_module(folder.replace("/", ".")) for folder in GOOGLE_FOLDERS}
    return {*CONFLUENT} | {
        f"{folder}/{each.name.removesuffix('_pb2')}.proto"
        for folder, package in packages.items()
        for each in iter_modules(package.__path__)
        if each.name.endswith("_pb2")
    }


@cache
def _built_in_file(name: str) -> Any:
    if name in CONFLUENT:
        return ProtoFiles().add(name, f'syntax = "proto3"; {CONFLUENT[name]}')[1].file
    module = import_module(name.removesuffix(".proto").replace("/", ".") + "_pb2")
    return FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)


@cache
def _built_in_files_by_symbol() -> dict[str, str]:
    """The built-in file that defines each full name."""
    return {each.name: name for name in _built_in_names() for each in symbols_of(_built_in_file(name))}
