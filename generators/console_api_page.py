"""The manual's page of the console's API."""

from collections.abc import Iterator, Mapping
from inspect import cleandoc
from types import NoneType, UnionType
from typing import Any, Literal, NotRequired, Union, get_args, get_origin, get_type_hints, is_typeddict

from generators.admin_operations import operations_by_name, response_type
from nebula.broker.admin.responses.changes import ActionResponse
from nebula.broker.admin.responses.events import FOLLOW, EventGap, WatchedResponse
from nebula.broker.admin.responses.lists import LIST, ResponseTime
from nebula.broker.admin.responses.records import SEARCH, SearchLine
from nebula.broker.health.monitoring.types import Event
from nebula.broker.lifecycle.operations import AdminOperation

HEAD = """# Console API

Every node serves these paths on its HTTP port, P+3000. The console uses them, and so can scripts. Any node reports on the whole cluster.

    curl -s localhost:8001/api/cluster | jq -r .verdict.text

Responses are JSON. Times are in seconds since the Unix epoch, and the suffixes `_s`, `_ms` and `_per_s` give a field's unit. A value is
`null` if it is unknown. Later versions may add fields. An error has a status of 400 or above, and includes a recommended action:

```json
{"error": {"code": "NEB-2401", "text": "There is no topic 'ordres'.", "todo": "Did you mean 'orders'?"}}
```

Until a node has caught up with its cluster after a start, it serves only the paths about nodes, replicas and events. The others get 503.

If authentication is enabled, use HTTP Basic authentication with a cluster user: `curl -u alice localhost:8001/api/topics`. Responses
include only what that user's ACLs allow. See [access control](console.md#access-control) for the other protections.

"""  # noqa: E501
LISTS = """### Lists

All lists take these parameters:

"""
EVENTS = """Server-sent events from all nodes, sent about once a second. Each is an [Event](#event). Lost events are replaced by an
[EventGap](#eventgap), named `gap`. A watched path's response arrives as a [WatchedResponse](#watchedresponse), named `answer`."""  # noqa: E501
RECORDS = """Searches the records of a topic. Each line of the response is a JSON object. Close the connection to stop the search. A
search reads at most 16 MB per second, and less while clients are busy."""  # noqa: E501
CHANGES = """A node with the setting `console = "write"` accepts actions. The header `x-nebula-console` prevents cross-site request forgery:

    curl localhost:8001/api/actions/topic-create -H 'x-nebula-console: 1' \\\n        --json '{"topic": "orders", "partitions": 6}'

With `"preview": true`, nothing is changed, and the response describes what would happen. Every change emits an event of the kind
`console`, and is written to the audit log. An unknown parameter is refused if it resembles one that is absent, and otherwise ignored.

"""  # noqa: E501
DECODERS = """## Decoders

A Python package can add record formats to the console. Its function receives the topic, `"key"` or `"value"`, and the bytes. It
returns a value that `json.dumps` accepts, or `None` if it does not recognize the bytes.

    [project.entry-points."nebula.decoders"]
    avro = "ourschemas:decode"
"""  # noqa: E501
TYPE_NAMES = {str: "text", int: "integer", float: "number", bool: "boolean", Any: "anything"}


def queries() -> Iterator[tuple[str, type, Mapping[str, str]]]:
    """Yield each GET path that is not a stream, with its response type and its parameters."""
    for name, operation in operations_by_name("page").items():
        if name != "events":
            yield f"/api/{name}{'NAME' * name.endswith('/')}", response_type(operation), operation.parameters


def _action_row(action: AdminOperation) -> str:
    parameters = (f"`{name}` ({meaning})" if meaning else f"`{name}`" for name, meaning in action.parameters.items())
    return f"| `{action.name}` | {', '.join(parameters)} | {_description(action.run)} |\n"


class ReferencePage:
    """Builds the page, and collects the types that it has to describe."""

    def __init__(self) -> None:
        self._types: dict[str, type] = {}

    def text(self) -> str:
        all_queries = list(queries())
        index = [
            f"| [`{path}`](#get-{_anchor(path)}) | {_description(response)} |\n"
            for path, response, _takes in all_queries
        ]
        index.append("| [`/api/events`](#get-apievents) | A stream of cluster events. |\n")
        index.append("| [`/api/records`](#get-apirecords) | A search through a topic's records. |\n")
        index.append("| [`/api/actions/NAME`](#post-apiactionsname) | Actions that change the cluster. |\n")
        parts = [
            HEAD,
            "| Path | Description |\n|---|---|\n",
            *index,
            "\n## Queries\n\nEvery response also has these fields:\n\n",
        ]
        parts += [*self._field_table(ResponseTime), "\n", LISTS, *_parameter_table(LIST)]
        for path, response, parameters in all_queries:
            own = {name: meaning for name, meaning in parameters.items() if name not in LIST}
            list_note = " It is a [list](#lists)." if LIST.items() <= parameters.items() else ""
            parts += [
                f"### GET {path}\n\n{_description(response)}{list_note}\n\n",
                *_parameter_table(own),
                *self._field_table(response),
                "\n",
            ]
        parts += ["### GET /api/events\n\n", EVENTS, "\n\n", *_parameter_table(FOLLOW)]
        parts += [
            "### GET /api/records\n\n",
            RECORDS,
            "\n\n",
            *_parameter_table(SEARCH),
            *self._field_table(SearchLine),
        ]
        parts += ["\n## Actions\n\n### POST /api/actions/NAME\n\n", CHANGES]
        parts += [
            "| Name | Parameters | Notes |\n|---|---|---|\n",
            *(_action_row(action) for _name, action in sorted(operations_by_name("action").items())),
        ]
        parts += ["\n", *self._field_table(ActionResponse), "\n## Types\n"]
        for each in (Event, EventGap, WatchedResponse):
            self._type(each)
        sections: dict[str, str] = {}
        while undescribed := self._types.keys() - sections.keys():  # a type may name others
            sections |= {name: "".join(self._field_table(self._types[name])) for name in undescribed}
        parts += [f"\n### {name}\n\n{_description(self._types[name])}\n\n{sections[name]}" for name in sorted(sections)]
        return "".join([*parts, "\n", DECODERS])

    def _field_table(self, typed_dict: type) -> Iterator[str]:
        """A table of a type's fields."""
        yield "| Field | Type | Description |\n|---|---|---|\n"
        for name, hint in get_type_hints(typed_dict, include_extras=True).items():
            kind, meaning = get_args(get_args(hint)[0] if get_origin(hint) is NotRequired else hint)
            yield f"| `{name}` | {self._type(kind)} | {meaning} |\n"

    def _type(self, hint: Any) -> str:
        """A type in words."""
        origin, parts = get_origin(hint), get_args(hint)
        if origin in (Union, UnionType):
            return " or ".join("null" if part is NoneType else self._type(part) for part in parts)
        if origin is Literal:
            return ", ".join(f"`{part}`" for part in parts)
        if origin is list:
            return f"list of {self._type(parts[0])}"
        if origin is dict:
            return f"{self._type(parts[1])} by name"
        if is_typeddict(hint):
            self._types[hint.__name__] = hint
            return f"[{hint.__name__}](#{hint.__name__.lower()})"
        return TYPE_NAMES[hint]


def _description(subject: object) -> str:
    return cleandoc(subject.__doc__ or "").replace("\n", " ")


def _anchor(path: str) -> str:
    """The anchor that the manual generates for a path's heading."""
    return path.replace("/", "").lower()


def _parameter_table(parameters: Mapping[str, str]) -> Iterator[str]:
    if parameters:
        yield "| Parameter | Description |\n|---|---|\n"
        yield from (f"| `{name}` | {meaning} |\n" for name, meaning in parameters.items())
        yield "\n"


def page() -> str:
    return ReferencePage().text()
