"""A program's values as records: plain JSON, or Avro, JSON Schema and Protobuf in Confluent's wire format.

    `models`        converts dataclasses and models to plain values; `instances` does the reverse
    `forms`         resolves an annotation into one of the supported forms; `hints` evaluates its names
    `overlaps`      refuses a union whose members cannot be told apart
    `compiled_reads`    the function that fills a dataclass
    `dump_checks`   refuses a value whose dump lacks a part of it
    `pydantic_models`   hands a record to pydantic
    `text_forms`    dates, decimals and the like as text
    `methods`       `serializer` and `decode` of the three clients
    `registry`      HTTP requests to the registry, and a cache of its schemas
    `serializers`   `Serializer`, and decoding of records
    `class_schemas` derives a schema from a class or a union; `model_schemas` lets it gain fields
    `avro_writer`, `json_writer`, `protobuf_writer`    encode a value of each kind

`nebula.schemas` parses schemas and decodes. The writers need the extra `schemas`, and are imported on first use.
"""
