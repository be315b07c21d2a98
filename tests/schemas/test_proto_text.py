"""The registry's own parser for Protobuf: it agrees with protoc on valid files,
and also takes what Confluent's clients send."""

import base64
from pathlib import Path
from typing import Any

import grpc_tools
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet
from google.type import money_pb2
from grpc_tools import protoc
from twisted.trial.unittest import SynchronousTestCase

from nebula.schemas import SchemaText, parsed
from nebula.schemas.proto_imports import CONFLUENT
from nebula.schemas.proto_text import ProtoParser
from nebula.schemas.values import decode_value
from tests.schemas.test_kinds import EVERY_PROTO, message, proto, schema

TIER = "quick"

INCLUDED = Path(grpc_tools.__file__).with_name("_proto")
ODD_SPELLINGS = r"""syntax = 'proto2'; /* a comment */ package a . b; import weak "google/protobuf/any.proto";
    import "google/protobuf/descriptor.proto"; option java_package = "a" 'b\x41\101\u00e9'; ;
    message O { optional O o = 1; repeated sint32 n = 2; } extend google.protobuf.MessageOptions { optional O o = 0x2710; }
    message A { option (o) = { o < n: [ 1, - 2 ] >; n: 3 n: 4 }; optional a
      .b.O message = 010; map < bool , .a.b.O > map = 2; optional int32 n = 3 [default = -0x10]; }"""  # noqa: E501
FROM_JAVA = """syntax = "proto3";
package shop;

import "google/protobuf/timestamp.proto";

option java_multiple_files = true;

message Order {
  reserved 9 to max;

  repeated .shop.Order.LabelsEntry labels = 2;
  int32 small = 3 [(confluent.field_meta) = {
    params: [
      {
        key: "connect.type",
        value: "int16"
      }
    ]
  }];
  .google.protobuf.Timestamp at = 4 [
    deprecated = true,
    json_name = "when"
  ];

  oneof how {
    string card = 1;
  }

  message LabelsEntry {
    option map_entry = true;
  
    string key = 1;
    string value = 2;
  }
}
message Empty {}
enum State {
  NEW = 0;
}
"""  # noqa: W293 (Confluent indents empty lines)


def descriptor_of(text: str) -> Any:
    return FileDescriptorProto.FromString(base64.b64decode(schema("PROTOBUF", text).serialized()))


class ProtoTextTests(SynchronousTestCase):
    def compiled(self, text: str) -> Any:
        """The descriptor that protoc makes of a text."""
        folder = Path(self.mktemp())
        (folder / "confluent").mkdir(parents=True)
        (folder / "confluent/meta.proto").write_text(f'syntax = "proto3"; {CONFLUENT["confluent/meta.proto"]}')
        (folder / "default").write_text(text)
        paths = [f"-I{directory}" for directory in (folder, INCLUDED, Path(money_pb2.__file__).parents[2])]
        self.assertEqual(protoc.main(["protoc", *paths, f"-o{folder / 'out'}", "default"]), 0, text)
        return FileDescriptorSet.FromString((folder / "out").read_bytes()).file[0]

    def test_same_descriptors_as_protoc(self) -> None:
        """If this failed, a valid file would mean something else to the registry than to generated code."""
        real = [(INCLUDED / f"google/protobuf/{name}.proto").read_text() for name in ("struct", "type", "api")]
        for text in (*EVERY_PROTO, ODD_SPELLINGS, *real):
            self.assertEqual(str(descriptor_of(text)), str(self.compiled(text)))

    def test_line_ends(self) -> None:
        """If this failed, a comment in a file with CR line ends would hide the rest of the file,
        or an error would name the wrong line."""
        lines = ['syntax = "proto3";', "message A { int32 a = 1; } // first", "message B { int32 b = 1; }", ""]
        avro = ['{"type": "enum", // first', '"name": "E", "symbols": ["A"]}']
        for end in ("\r", "\r\n"):
            for kind, text in (("PROTOBUF", lines), ("AVRO", avro)):
                found, expected = (parsed(SchemaText(kind, each.join(text))).stored(False) for each in (end, "\n"))
                self.assertEqual(found, expected)
            self.assertRaisesRegex(ValueError, "line 4:9", ProtoParser(end.join(lines) + "message {").file)

    def test_stored_text_is_valid(self) -> None:
        """If this failed, a client that compiles the stored text would fail, or get another schema."""
        for text in (*EVERY_PROTO, ODD_SPELLINGS):
            for stored in (schema("PROTOBUF", text).stored(normalize) for normalize in (False, True)):
                recompiled = base64.b64encode(self.compiled(stored).SerializeToString()).decode()
                self.assertEqual(
                    schema("PROTOBUF", recompiled).canonical(True), schema("PROTOBUF", text).canonical(True)
                )

    def test_descriptors_lose_nothing(self) -> None:
        """If this failed, a schema that came as a descriptor would be another one than its text."""
        for text in (*EVERY_PROTO, ODD_SPELLINGS):
            first = schema("PROTOBUF", text)
            again = schema("PROTOBUF", schema("PROTOBUF", first.serialized()).stored(False))
            self.assertEqual(again.canonical(False), first.canonical(False))

    def test_layout_of_confluent(self) -> None:
        """If this failed, a schema would get another GUID than in Confluent's registry."""
        self.assertEqual(schema("PROTOBUF", f"// An order.\n{' '.join(FROM_JAVA.split())}").stored(False), FROM_JAVA)

    def test_map_entries(self) -> None:
        """If this failed, a map as Java prints it would not be the same as `map<>`, or would be decoded as a list."""
        parsed_schema = schema("PROTOBUF", FROM_JAVA)
        parsed_schema.validate()
        self.assertEqual(decode_value(parsed_schema, b"\0\x12\x06\x0a\x01a\x12\x01b")["labels"], {"a": "b"})
        self.assertIn("  map<string, string> labels = 2;\n", parsed_schema.canonical(False))
        self.assertNotIn("LabelsEntry", parsed_schema.canonical(False))

    def test_schemas_that_protoc_refuses(self) -> None:
        """If this failed, a schema that Confluent's registry accepts would be refused,
        or its records would not be decoded."""
        meta = '[(confluent.field_meta).tags = "PII"]'
        for text, value in [
            (message(f"int32 a = 1 {meta};"), {"a": 1}),
            (
                'syntax = "proto3"; package io.confluent.x; import "confluent/meta.proto"; '
                f"message A {{ int32 a = 1 {meta}; }}",
                {"a": 1},
            ),
            ('syntax = "proto3"; package pg-main.1db; message A { E e = 1; } enum E { X = 0; Y = 1; }', {"e": "Y"}),
            (message("int32 user_id = 1; int32 userId = 2; int32 a-b = 3;"), {"user_id": 1, "userId": 0, "a-b": 0}),
            (message("F f = 1; E e = 2; enum E { X = 1; } enum F { NONE = 0; X = 1; }"), {"f": "X", "e": "0"}),
            (
                message("int32 a = 1 [default = 3, packed = true, (gogoproto.nullable) = false]; option unknown = 1;"),
                {"a": 1},
            ),
            (message("int32 a = 1; b b = 2; message b {}"), {"a": 1, "b": None}),
            (
                proto(
                    'import "missing.proto"; import "missing.proto"; option (my.own) = "x"; message A { int32 a = 1; }'
                ),
                {"a": 1},
            ),
        ]:
            parsed_schema = schema("PROTOBUF", text)
            parsed_schema.validate()
            self.assertEqual(decode_value(parsed_schema, b"\0\x08\1"), value)
            self.assertEqual(parsed_schema.cannot_read(schema("PROTOBUF", parsed_schema.stored(True))), [])
            self.assertEqual(descriptor_of(text).name, "default")

    def test_stored_although_broken(self) -> None:
        """If this failed, a schema that only another registry has accepted could not be decoded or replaced."""
        parsed_schema = schema("PROTOBUF", message("Missing m = 1; bool a = 2; bool b = 2; bool a = 3;"))
        self.assertRaises(ValueError, parsed_schema.validate)
        self.assertEqual(decode_value(parsed_schema, b"\0\x0a\1x\x10\1\x18\1"), {"m": b"x", "a": True, "Xa": True})
        self.assertEqual(schema("PROTOBUF", message("bool a = 2;")).cannot_read(parsed_schema), [])

    def test_normalizing_keeps_every_difference(self) -> None:
        """If this failed, a changed schema would be acknowledged with the ID of the old one."""
        bodies = (
            "", "bool a = 1;", "optional bool a = 1;", "bool a = 1 [deprecated = true];", "oneof o { bool a = 1; }",
            "map<bool, int32> a = 1;", "map<int32, bool> a = 1;", "reserved 1;", "reserved 1 to 2;", 'reserved "a";',
            "message B {} message C {}", "message C {} message B {}", "message B { bool key = 1; bool value = 2; }",
        )  # fmt: skip
        self.assertEqual(len({schema("PROTOBUF", message(body)).canonical(True) for body in bodies}), len(bodies))
