"""The response types of /api/actions and /api/chaos."""

from typing import Annotated, NotRequired, TypedDict

from nebula.model import NodeName

ChangedValue = TypedDict(
    "ChangedValue",
    {
        "what": Annotated[str, "the config or partition"],
        "from": Annotated[str | int | None, "the old value"],
        "to": Annotated[str | int | None, "the new value"],
        "means": NotRequired[Annotated[list[str], "a config's two values in words, such as `7 days`, or empty"]],
    },
)
ChangedValue.__doc__ = "One value that an action changes."


class ActionPlan(TypedDict):
    """The state that a preview has shown."""

    digest: Annotated[str, "stands for the state that must not change"]
    offsets: Annotated[dict[str, int], "the offsets up to which the action applies"]
    deleted: Annotated[int | None, "the records that a topic's deletion or config deletes, if known; may grow a tenth"]
    affected: Annotated[int | None, "the jobs, letters or schedules that the action changes"]
    caveat: Annotated[str | None, "what the action leaves out"]


class ActionResponse(TypedDict):
    """The effect of an action or, with `preview`, the effect that it would have."""

    done: Annotated[bool, "false for a preview"]
    text: Annotated[str, "a description of the action"]
    command: Annotated[str | None, "the equivalent `nebula` command; without `--yes` if it deletes records or offsets"]
    changes: Annotated[list[ChangedValue], "the changed values, at most 500"]
    warning: Annotated[str | None, "a consequence to consider first, such as the deletion of records"]
    shortfall: Annotated[
        str | None, "the end of `text`, if that says what is left undone of the selection or of the preview"
    ]
    plan: Annotated[
        ActionPlan | None,
        "of a preview. With it as the parameter `plan`, the action does what was shown, or nothing and has status 412",
    ]


class FaultRow(TypedDict):
    """An injected fault."""

    do: Annotated[str, "`cut`, `slow` or `fill`"]
    node: Annotated[NodeName, "the affected node"]
    other: Annotated[NodeName, "the other end of a link; empty for all"]
    until: Annotated[float, "the time when it heals automatically"]
    text: Annotated[str, "the fault as a sentence"]


class ChaosResponse(TypedDict):
    """The faults that can be injected, and the active ones.
    Both are empty except under `nebula dev` and `nebula demo`."""

    deeds: Annotated[list[str], "the valid values of `do` for the action `chaos`"]
    mishaps: Annotated[list[FaultRow], "the active faults"]


ACTIONS = {
    "publish": (
        '`topic`, `key`, `value` (each a string, `{"base64": '
        '"AP8="}` or `null`), `headers` (`[{"name", "value"}]`), `partition`'
    ),
    "topic-resend": "`topic`, optionally `group`, `all_groups`. Resends about 10,000 of its dead letters",
    "topic-create": '`topic`, `partitions`, `replicas`, `configs` (`{"retention.ms": "3d"}`); only `topic` is required',
    "topic-configure": "`topic`, `configs`; `null` restores a default",
    "topic-grow": "`topic`, `partitions`: the new total",
    "schedule-cancel": '`topic`, `id` (a string or `{"base64": "AP8="}`)',
    "topic-delete": "`topic`, and optionally its `id`, so that a later topic of that name is not deleted",
    "group-reset": '`group`, `topic`, `to`: `earliest`, `latest`, a Unix time, or an offset for each partition (`{"0": '
    "17}`). "
    "`partition` limits the first three to one partition, in which `next` skips one record",
    "group-configure": "`group`, `configs`; `null` restores a default",
    "group-pause": "`group`, optionally `seconds`. Pauses a queue",
    "group-resume": "`group`",
    "job-retry": "`group`, and `jobs` (a list of IDs), `all` (`true`), or `error` and `key`. Runs waiting retries now",
    "job-discard": "as for `job-retry`, and `state`. Deletes waiting jobs, or skips the `jobs` of a consumer group",
    "job-resend": "as for `job-retry`, and `all_groups`. Resends about 10,000 dead letters of each topic",
    "transaction-abort": "`transaction`, as in `/api/transactions`",
    "group-delete": "`group`",
    "node-yield": (
        "`node`. Transfers its leaderships to other nodes. Partitions that prefer it return to it after a few seconds"
    ),
    "node-drain": "`node`, `fewer`. Moves its replicas to other nodes. "
    "If `fewer` is true, partitions that no other node can take lose "
    "a replica",
    "node-remove": "`node`. Removes a drained and stopped node from the cluster",
    "right-add": "an ACL as in `/api/rights`: `user`, `do`, `kind`, `name`, and optionally `allow`, `prefix`, `host`",
    "right-remove": "the same as for `right-add`",
    "chaos": (
        "`do` (one of the `deeds` of `/api/chaos`), `node`, `other` (the other end of a `cut`), `seconds` (default 60)"
    ),
}
"""The parameters of each action, for the manual."""
