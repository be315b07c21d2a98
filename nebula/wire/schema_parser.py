"""Parses the text in `nebula.wire.schemas`, which describes Kafka's messages, into schemas and fields."""

from dataclasses import dataclass, field

MAX = 1 << 15
Range = tuple[int, int]
NEVER: Range = (1, 0)
FIELD_TYPES = ("bool", "int8", "int16", "uint16", "int32", "int64", "float64", "string", "uuid", "bytes", "records")


@dataclass(slots=True)
class Field:
    """One field of a message or struct."""

    name: str
    type: str
    versions: Range = (0, MAX)
    nullable: Range = NEVER
    tag: int | None = None
    default: int = 0
    fields: list[Field] = field(default_factory=list)

    def present(self, version: int) -> bool:
        return self.versions[0] <= version <= self.versions[1]

    def may_be_null(self, version: int) -> bool:
        return self.nullable[0] <= version <= self.nullable[1]


@dataclass(slots=True)
class Schema:
    """One message: an API's request or response."""

    key: int
    name: str
    flexible_from: int
    fields: list[Field] = field(default_factory=list)
    served: Range | None = None
    """The lowest and highest version that is served. Only a request has it."""
    advertised_from: int | None = None
    """The lowest version that is advertised, if that is below the served ones."""


def _parse_range(word: str) -> Range:
    if word.endswith("+"):
        return int(word[:-1]), MAX
    low, _, high = word.partition("-")
    return int(low), int(high or low)


def _parse_field(words: list[str]) -> Field:
    parsed = Field(words[0], words[1])
    if parsed.type not in ("[]", "{}") and parsed.type.removesuffix("[]") not in FIELD_TYPES:
        raise ValueError(
            f"the field {parsed.name} has the unknown type {parsed.type}. Use one of {', '.join(FIELD_TYPES)}; "
            "append [] for an array"
        )
    rest = words[2:]
    while rest:
        word = rest.pop(0)
        if word == "null":
            parsed.nullable = _parse_range(rest.pop(0))
        elif word == "tag":
            parsed.tag = int(rest.pop(0))
            rest.pop(0)
        elif word == "=":
            parsed.default = int(rest.pop(0))
        else:
            parsed.versions = _parse_range(word)
    return parsed


def parse(text: str) -> dict[tuple[str, int], Schema]:
    """The schemas in `text`, by direction ("request" or "response") and API key."""
    schemas: dict[tuple[str, int], Schema] = {}
    stack: list[list[Field]] = []
    for line in filter(str.strip, text.splitlines()):
        words = line.split()
        depth = (len(line) - len(line.lstrip())) // 2
        if depth == 0:
            schema = Schema(int(words[1]), words[2], int(words[3]))
            options = dict(zip(words[4::2], words[5::2], strict=True))
            schema.served = _parse_range(options["served"]) if "served" in options else None
            schema.advertised_from = int(options["advertised-from"]) if "advertised-from" in options else None
            schemas[words[0], schema.key] = schema
            stack = [schema.fields]
        else:
            parsed = _parse_field(words)
            del stack[depth:]
            stack[-1].append(parsed)
            stack.append(parsed.fields)
    return schemas
