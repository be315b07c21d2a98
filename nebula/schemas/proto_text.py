"""The text of a `.proto` file: its syntax tree, a parser, and a printer.

protoc refuses much of what Confluent's serializers and converters send: explicit map entries, options that nothing
defines, hyphens in a package. Like Confluent's, this parser checks only the grammar. The printer has Confluent's
layout, because the printed text decides a schema's id and GUID. Comments are dropped.
"""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple, NoReturn

MAX_FIELD_NUMBER = (1 << 29) - 1
MAX_ENUM_NUMBER = (1 << 31) - 1
MAX_NESTING = 100
"""Blocks and option values within each other."""
TOKEN = re.compile(
    r"""(?:\s|//[^\r\n]*|/\*.*?\*/)*+("(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+'|[\w.+-]+|/\*|\S|\Z)""", re.S | re.ASCII
)
ESCAPE = re.compile(rb"\\(?:([0-7]{1,3})|[xX]([0-9a-fA-F]{1,2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|(.))", re.S)
ESCAPED = dict(zip("\a\b\f\n\r\t\v\\'\"", "abfnrtv\\'\"", strict=True))
UNESCAPED = {letter.encode(): character.encode() for character, letter in ESCAPED.items()}
LABELS = ("optional", "required", "repeated")


class ProtoWord(str):
    """An option's value that has no quotes: a number, a boolean, or the name of an enum value."""


class ProtoOption(NamedTuple):
    path: tuple[str, ...]
    """The parts of its name. That of an extension is in parentheses."""
    value: Any
    """A ProtoWord, a string, or a dict or list of values.
    Bytes that are not UTF-8 are surrogate escapes in a string."""


class ProtoRanges(NamedTuple):
    """A `reserved` or `extensions` statement."""

    entries: list[Any]
    """Numbers, names, and pairs of the first and the last number."""
    options: list[ProtoOption]


@dataclass
class ProtoField:
    """A field, or without a type the value of an enum."""

    label: str
    type: str
    """The field's type; for a map, the type of its values."""
    name: str
    number: int
    options: list[ProtoOption]
    key_type: str = ""
    """Only a map has one."""
    group: ProtoBlock | None = None
    position: int = 0
    """The position in the text. A descriptor lists messages, groups and map entries in this order."""


@dataclass
class ProtoMethod:
    name: str
    types: list[str]
    """The types of the request and the response."""
    streams: list[bool]
    options: list[ProtoOption]


@dataclass
class ProtoBlock:
    """A `message`, `enum`, `oneof`, `extend` or `service`; or the `file`, whose name is its package."""

    kind: str
    name: str
    options: list[ProtoOption] = field(default_factory=list)
    fields: list[ProtoField] = field(default_factory=list)
    blocks: list[ProtoBlock] = field(default_factory=list)
    reserved: list[ProtoRanges] = field(default_factory=list)
    extensions: list[ProtoRanges] = field(default_factory=list)
    methods: list[ProtoMethod] = field(default_factory=list)
    visibility: str = ""
    position: int = 0

    def inner(self, kind: str) -> list[ProtoBlock]:
        return [each for each in self.blocks if each.kind == kind]


@dataclass
class ProtoFile:
    syntax: str
    """`proto2`, `proto3`, the year of an edition, or empty."""
    imports: list[tuple[str, str]]
    """The modifier, which is mostly empty, and the path."""
    body: ProtoBlock

    @property
    def is_proto2(self) -> bool:
        return self.syntax in ("", "proto2")

    @property
    def is_edition(self) -> bool:
        return self.syntax.isdigit()


class ProtoParser:
    """Parses one file. All methods raise ValueError, with the line and the column."""

    def __init__(self, text: str) -> None:
        self._text = text.removeprefix("\ufeff")
        found = list(TOKEN.finditer(self._text))
        self._tokens = [each[1] for each in found] + [""] * 3
        self._offsets = [each.start(1) for each in found] + [len(self._text)] * 3
        self._position = 0
        self._depth = 0
        self._file = ProtoFile("", [], ProtoBlock("file", ""))

    def file(self) -> ProtoFile:
        file = self._file
        if (keyword := self._peek()) in ("syntax", "edition"):
            self._expect(keyword, "=")
            file.syntax = self._string()
            if not re.fullmatch("proto[23]" if keyword == "syntax" else r"\d{4}", file.syntax):
                self._fail(f"the {keyword} {file.syntax!r} is unknown")
            self._expect(";")
        while self._peek():
            if self._peek() == "package" and not file.body.name:
                self._expect("package")
                file.body.name = self._type_name()
                self._expect(";")
            elif self._take("import"):
                file.imports.append((self._take("public", "weak", "option"), self._string()))
                self._expect(";")
            else:
                self._statement(file.body)
        return file

    # ── tokens ──

    def _peek(self, ahead: int = 0) -> str:
        return self._tokens[self._position + ahead]

    def _take(self, *wanted: str) -> str:
        """Consume the next token if it is one of these."""
        token = self._tokens[self._position]
        if token not in wanted:
            return ""
        self._position += 1
        return token

    def _expect(self, *tokens: str) -> None:
        for each in tokens:
            if not self._take(each):
                self._fail_unexpected(f'"{each}"')

    def _fail_unexpected(self, wanted: str) -> NoReturn:
        self._fail(f"expected {wanted}, but found {repr(self._peek()[:50]) if self._peek() else 'the end of the text'}")

    def _fail(self, why: str) -> NoReturn:
        before = re.split(r"\r\n?|\n", self._text[: self._offsets[self._position]])
        raise ValueError(f"line {len(before)}:{len(before[-1]) + 1}: {why}")

    def _word(self, wanted: str = "a name", pattern: str = r"[\w-]+") -> str:
        token = self._peek()
        if not re.fullmatch(pattern, token, re.ASCII):
            self._fail_unexpected(wanted)
        self._position += 1
        return token

    def _type_name(self) -> str:
        name = self._word("a name", r"[\w.-]+")
        while name.endswith(".") or self._peek().startswith("."):
            name += self._word("a name", r"[\w.-]+")
        return name

    def _number(self) -> int:
        sign = self._take("-")
        return parse_integer(sign + self._word("a number", r"-?(0[xX][0-9a-fA-F]{1,16}|0[0-7]{0,22}|[1-9][0-9]{0,19})"))

    def _is_string(self) -> bool:
        return len(self._peek()) > 1 and self._peek()[0] in "\"'"

    def _string(self) -> str:
        if not self._is_string():
            self._fail_unexpected("a string")
        data = b""
        while self._is_string():
            data += unescaped(self._peek()[1:-1])
            self._position += 1
        return data.decode(errors="surrogateescape")

    def _until(self, closing: str) -> Iterator[None]:
        """Yield for each element of a block or value, and consume its closing bracket."""
        self._depth += 1
        if self._depth > MAX_NESTING:
            self._fail("it is nested too deeply")
        while not self._take(closing):
            if not self._peek():
                self._fail_unexpected(f'"{closing}"')
            yield
        self._depth -= 1

    # ── statements ──

    def _body(self, block: ProtoBlock) -> ProtoBlock:
        block.position = self._position
        self._expect("{")
        for _ in self._until("}"):
            self._statement(block)
        return block

    def _statement(self, block: ProtoBlock) -> None:
        nested = {"file": ("message", "enum", "extend", "service"), "message": ("message", "enum", "extend", "oneof")}
        is_visibility = self._peek(1) in ("message", "enum") and self._peek(2) != "=" and self._file.is_edition
        visibility = self._take("export", "local") if is_visibility else ""
        if self._take(";"):
            return
        if block.kind == "enum" and self._peek(1) == "=":
            block.fields.append(self._numbered_field("", ""))
            self._expect(";")
        elif block.kind != "extend" and self._take("option"):
            block.options.append(self._option())
            self._expect(";")
        elif kind := self._take(*nested.get(block.kind, ())):
            name = self._type_name() if kind == "extend" else self._word()
            block.blocks.append(self._body(ProtoBlock(kind, name, visibility=visibility)))
        elif block.kind in ("message", "enum") and self._take("reserved"):
            block.reserved.append(self._ranges(MAX_ENUM_NUMBER if block.kind == "enum" else MAX_FIELD_NUMBER))
        elif block.kind == "message" and self._take("extensions"):
            block.extensions.append(self._ranges(MAX_FIELD_NUMBER))
        elif block.kind == "service":
            block.methods.append(self._method())
        elif block.kind in ("file", "enum"):
            self._fail_unexpected('a definition such as "message"' if block.kind == "file" else "an enum value")
        else:
            block.fields.append(self._field(block))

    def _field(self, block: ProtoBlock) -> ProtoField:
        label = self._take(*LABELS)
        is_map = self._peek() == "map" and self._peek(1) == "<"
        if label == "required" and not self._file.is_proto2:
            self._fail("only proto2 has required fields")
        if label and (is_map or block.kind == "oneof"):
            self._fail(f"a map or a member of a oneof cannot be {label}")
        if self._file.is_proto2 and not (label or is_map or block.kind == "oneof"):
            self._fail(
                'a field of proto2 must be optional, required or repeated. Begin with syntax = "proto3"; to omit that'
            )
        key_type = ""
        if is_map:
            self._expect("map", "<")
            key_type = self._type_name()
            self._expect(",")
        kind = self._type_name()
        if is_map:
            self._expect(">")
        found = self._numbered_field(label, kind)
        found.key_type = key_type
        if kind == "group" and self._peek() == "{":
            found.group = self._body(ProtoBlock("message", found.name))
        else:
            self._expect(";")
        return found

    def _numbered_field(self, label: str, kind: str) -> ProtoField:
        name = self._word()
        self._expect("=")
        return ProtoField(label, kind, name, self._number(), self._bracketed_options(), position=self._position)

    def _ranges(self, maximum: int) -> ProtoRanges:
        entries: list[Any] = []
        while not entries or self._take(","):
            if self._is_string():
                entries.append(self._string())
            elif self._file.is_edition and self._peek().isidentifier():
                entries.append(ProtoWord(self._word()))
            else:
                first = self._number()
                entries.append((first, maximum if self._take("max") else self._number()) if self._take("to") else first)
        found = ProtoRanges(entries, self._bracketed_options())
        self._expect(";")
        return found

    def _method(self) -> ProtoMethod:
        self._expect("rpc")
        method = ProtoMethod(self._word(), [], [], [])
        for opening in (["("], ["returns", "("]):
            self._expect(*opening)
            method.streams.append(self._peek(1) != ")" and bool(self._take("stream")))
            method.types.append(self._type_name())
            self._expect(")")
        if not self._take(";"):
            method.options = self._body(ProtoBlock("service", "")).options
        return method

    # ── options ──

    def _bracketed_options(self) -> list[ProtoOption]:
        options = []
        for _ in self._until("]") if self._take("[") else ():
            options.append(self._option())
            self._take(",")
        return options

    def _option(self) -> ProtoOption:
        path: list[str] = []
        while not (path and self._take("=")):
            if self._take("("):
                path.append(f"({self._type_name()})")
                self._expect(")")
            else:
                path += filter(None, self._word('"="' if path else "the name of an option", r"[\w.]+").split("."))
        return ProtoOption(tuple(path), self._value())

    def _value(self) -> Any:
        if self._is_string():
            return self._string()
        if opening := self._take("{", "<"):
            return self._aggregate("}" if opening == "{" else ">")
        if not self._take("["):
            return ProtoWord(self._take("-") + self._word("a value", r"[\w.+-]+"))
        values = []
        for _ in self._until("]"):
            values.append(self._value())
            self._take(",")
        return values

    def _aggregate(self, closing: str) -> dict[str, Any]:
        found: dict[str, Any] = {}
        for _ in self._until(closing):
            if self._take("["):
                parts = [self._type_name()]
                while self._take("/"):
                    parts.append(self._type_name())
                self._expect("]")
                name = f"[{'/'.join(parts)}]"
            else:
                name = self._word("a name", r"[\w.-]+")
            self._take(":")
            value = self._value()
            found[name] = as_list(found[name]) + as_list(value) if name in found else value
            self._take(",", ";")
        return found


def as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def parse_integer(text: str) -> int:
    """:raises ValueError: it is no decimal, octal or hexadecimal integer."""
    return int(text, 8 if re.fullmatch(r"-?0\d+", text) else 0)


def unescaped(text: str) -> bytes:
    """The bytes that the content of a string literal stands for."""

    def replacement(found: re.Match[bytes]) -> bytes:
        octal, hexadecimal, short, long, letter = found.groups()
        if octal or hexadecimal:
            return bytes([(int(octal, 8) if octal else int(hexadecimal, 16)) & 0xFF])
        if short or long:
            return chr(int(short or long, 16)).encode(errors="surrogatepass")
        return UNESCAPED.get(letter, letter)

    return ESCAPE.sub(replacement, text.encode())


# ── printing ────────────────────────────────────────────────────────────────────────────────────────────────────────


def printed(file: ProtoFile) -> str:
    """The text of a file, in Confluent's layout."""
    body = file.body
    head = [f'{"edition" if file.is_edition else "syntax"} = "{file.syntax}";'] if file.syntax else []
    imports = sorted(file.imports, key=lambda each: each[0])
    sections = [
        [f"import {_words(modifier, value_text(path))};" for modifier, path in imports],
        _option_statements(body.options),
        [*map(_block, body.inner("message")), *map(_block, body.inner("enum"))],
        [*map(_block, body.inner("extend"))],
        [*map(_block, body.inner("service"))],
    ]
    head += [f"package {body.name};"] if body.name else []
    return "\n".join("".join(f"{each}\n" for each in lines) for lines in [head, *filter(None, sections)])


def _block(block: ProtoBlock, head: str = "") -> str:
    maximum = MAX_ENUM_NUMBER if block.kind == "enum" else MAX_FIELD_NUMBER
    reserved = [_ranges("reserved", each, maximum) for each in block.reserved]
    options = _option_statements(block.options)
    fields = [_field(each) for each in block.fields if each.group is None]
    sections = [
        reserved,
        options,
        fields,
        [*map(_block, block.inner("oneof"))],
        [_field(each) for each in block.fields if each.group is not None],
        [_ranges("extensions", each, maximum) for each in block.extensions],
        [*map(_block, block.inner("extend"))],
        [*map(_block, block.inner("message")), *map(_block, block.inner("enum"))],
        [*map(_method, block.methods)],
    ]
    if block.kind == "enum":
        sections = [reserved + options + fields]
    body = "".join(f"\n{_indent(lines)}" for lines in sections if lines)
    return f"{head or _words(block.visibility, block.kind, block.name)} {{{body}}}"


def _field(member: ProtoField) -> str:
    kind = f"map<{member.key_type}, {member.type}>" if member.key_type else member.type
    last: dict[tuple[str, ...], int] = {("default",): 1, ("json_name",): 2}
    options = sorted(member.options, key=lambda each: last.get(each.path, 0))
    head = _words(member.label, kind, member.name, f"= {member.number}", _format_brackets([*map(_option, options)]))
    return f"{head};" if member.group is None else _block(member.group, head)


def _method(method: ProtoMethod) -> str:
    request, response = ("stream " * streams + name for streams, name in zip(method.streams, method.types, strict=True))
    options = f" {{\n{_indent(_option_statements(method.options))}}}" if method.options else ""
    return f"rpc {method.name} ({request}) returns ({response}){options};"


def _ranges(keyword: str, ranges: ProtoRanges, maximum: int) -> str:
    entries = [
        f"{each[0]} to {each[1] if each[1] < maximum else 'max'}" if isinstance(each, tuple) else value_text(each)
        for each in ranges.entries
    ]
    return f"{_words(keyword, ', '.join(entries), _format_brackets([*map(_option, ranges.options)]))};"


def _option_statements(options: list[ProtoOption]) -> list[str]:
    return [f"option {_option(each)};" for each in options]


def _option(option: ProtoOption) -> str:
    is_list = isinstance(option.value, list) and option.value
    value = _format_brackets([*map(value_text, option.value)]) if is_list else value_text(option.value)
    return f"{'.'.join(option.path)} = {value}"


def value_text(value: Any) -> str:
    """An option's value, which is also valid in Protobuf's text format."""
    if isinstance(value, dict):
        return f"{{\n{_format_list([f'{name}: {value_text(each)}' for name, each in value.items()])}}}"
    if isinstance(value, list):
        return f"[\n{_format_list([*map(value_text, value)])}]"
    if isinstance(value, ProtoWord | int):
        return str(value)
    return '"' + re.sub("[\\0-\\x1f\\\\'\"\udc80-\udcff]", _escape, value) + '"'


def _escape(found: re.Match[str]) -> str:
    return "\\" + (ESCAPED.get(found[0]) or f"{ord(found[0]) & 0xFF:03o}")


def _format_brackets(items: list[str]) -> str:
    return f"[\n{_format_list(items)}]" if len(items) > 1 else "".join(f"[{each}]" for each in items)


def _format_list(items: list[str]) -> str:
    return _indent([",\n".join(items)] if items else [])


def _indent(items: Iterable[str]) -> str:
    return "".join(f"  {line}\n" for each in items for line in each.split("\n"))


def _words(*words: str) -> str:
    return " ".join(filter(None, words))
