"""The response types of /api/actions and /api/chaos."""

from __future__ import annotations

from typing import Annotated, TypedDict

from nebula.model import NodeName

ChangedValue = TypedDict(
    "ChangedValue",
    {
        "what": Annotated[str, "a config, or a partition"],
        "from": Annotated[str | int | None, "its value before"],
        "to": Annotated[str | int | None, "and after"],
    },
)
ChangedValue.__doc__ = "One thing that an action changes."


class ActionResponse(TypedDict):
    """The effect of an action or, with `preview`, the effect that it would have."""

    done: Annotated[bool, "false: it was only a preview"]
    text: Annotated[str, "what it does"]
    command: Annotated[str | None, "the command that does the same"]
    changes: Annotated[list[ChangedValue], "up to 500 things that it changes"]
    warning: Annotated[str | None, "a consequence to consider first, such as the deletion of records"]


class FaultRow(TypedDict):
    """Something that is broken on purpose."""

    do: Annotated[str, "`cut`, `slow` or `fill`"]
    node: Annotated[NodeName, "where"]
    other: Annotated[NodeName, "the other end of a link; empty for all"]
    until: Annotated[float, "when it ends by itself"]
    text: Annotated[str, "the same as a sentence"]


class ChaosResponse(TypedDict):
    """The faults that can be injected, and the active ones. Both are empty except under `nebula dev` and `nebula demo`."""

    deeds: Annotated[list[str], "what the action `chaos` takes as `do`"]
    mishaps: Annotated[list[FaultRow], "what is broken now"]


ACTIONS = {
    "publish": '`topic`, `key`, `value` (each a string, `{"base64": "AP8="}` or `null`), `headers` (`[{"name", "value"}]`), `partition`',
    "topic-resend": "`topic`: up to 1,000 of its dead letters go back to their original topics",
    "topic-create": '`topic`, `partitions`, `replicas`, `configs` (`{"retention.ms": "3d"}`); only the name is needed',
    "topic-configure": "`topic`, `configs`; `null` gives a config its default again",
    "topic-delete": "`topic`",
    "group-reset": '`group`, `topic`, `to`: `earliest`, `latest`, a moment, or an offset for each partition (`{"0": 17}`). '
    "`partition` limits the first three to one partition",
    "group-configure": "`group`, `configs`; `null` restores a default",
    "transaction-abort": "`transaction`, as in `/api/transactions`",
    "group-delete": "`group`",
    "node-yield": "`node`: others lead its partitions. Those that prefer it come back to it after some seconds",
    "node-drain": "`node`: its replicas move to others. With `fewer` true, partitions without another node have one replica less",
    "node-remove": "`node`: the cluster forgets it, once it is drained and stopped",
    "right-add": "a rule as in `/api/rights`: `user`, `do`, `kind`, `name`, and if need be `allow`, `prefix`, `host`",
    "right-remove": "the same",
    "chaos": "`do`, one of the `deeds` of `/api/chaos`; `node`, `other` (the other end of a `cut`), `seconds` (60)",
}
"""Each action, and what it takes."""
