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
