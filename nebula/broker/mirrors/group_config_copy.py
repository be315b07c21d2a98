"""Copies the configs of the source's groups.

Values that were set here stay. The cluster's defaults for share groups are not copied, but `verify` compares them.
"""

import re
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from attrs import define

from nebula.broker.control.view import ClusterView
from nebula.broker.mirrors.access_copy import copy_key, mark_copies
from nebula.broker.mirrors.comparison import Comparison, abridge_names
from nebula.broker.mirrors.sources import SourceClient, concurrently, describe_error
from nebula.client.core.administration.admin import BROKER
from nebula.cluster.commands import Command, EditConfigs
from nebula.cluster.config_edits import apply_edits
from nebula.cluster.configs import BadConfig
from nebula.cluster.equality import config_differences
from nebula.cluster.group_configs import GROUPS, SHARE_DEFAULTS
from nebula.cluster.mirrors import SetMirror
from nebula.errors.client import ClientError, NotAuthorised


@define(eq=False, repr=False)
class GroupConfigCopy:
    """The part of a round that copies group configs. Those that cannot be copied are an obstacle to a promotion.

    A value that was set here stays: mirrors of 0.4.0 copied none, so operators have set them.
    """

    _mirror: SetMirror
    _client: SourceClient
    _cluster: ClusterView
    _submit: Callable[[Command], Awaitable[None]]
    _refusal: str = ""
    """Why the source refused to list the configs. It audits each refusal, so periodic rounds do not ask again."""

    async def copy(self, comparison: Comparison) -> None:
        matches = re.compile(self._mirror.groups, re.DOTALL).fullmatch
        listing = None
        if comparison.is_complete or not self._refusal:
            try:
                listing, self._refusal = await self._client.call(self._client.core.groups.with_configs), ""
            except NotAuthorised:
                self._refusal = "the source's user lacks `describe-configs` on the cluster"
        if self._refusal:
            comparison.add("configs", f"group configs are not copied, because {self._refusal}", "*")
        if listing is None:
            return
        listed = set(listing)
        names = sorted(filter(matches, listed.union(self._cluster.state.group_configs)))
        outcomes = await concurrently([partial(self._copy_group, name, name in listed, comparison) for name in names])
        for name, error in zip(names, outcomes, strict=True):
            if isinstance(error, Exception):
                comparison.add(
                    "configs", "the configs of groups are not copied", name, f"{name} ({describe_error(error)})"
                )
        own = {name for name, differs in zip(names, outcomes, strict=True) if differs is True}
        for groups, difference in ((own & listed, "differ"), (own - listed, "have none")):
            if groups:
                text = f"these groups keep configs that were set here, and {difference} at the source"
                comparison.notes.append(f"{text}: {abridge_names(groups)}")
        if comparison.is_complete:
            await self._compare_defaults(comparison)

    async def _compare_defaults(self, comparison: Comparison) -> None:
        """Name the defaults and bounds of share groups that differ. They also apply to this cluster's own groups."""
        try:
            source_configs = await self._client.call(
                lambda deadline: self._client.core.admin.configs("", deadline, BROKER)
            )
        except ClientError as error:
            comparison.notes.append(f"the defaults of share groups are not compared: {describe_error(error)}")
            return
        local_configs = self._cluster.state.cluster_configs
        differing = [
            f"{name}={value}"
            for name, known in SHARE_DEFAULTS.items()
            if (value := source_configs[name].value if name in source_configs else known.default)
            != local_configs.get(name, known.default)
        ]
        if differing:
            comparison.notes.append(
                f"the source has other defaults for share groups, which are not copied: {', '.join(differing)}. "
                "Set them here with `nebula group alter --defaults`"
            )

    async def _copy_group(self, name: str, is_listed: bool, comparison: Comparison) -> bool:
        """Return whether the group keeps a value that the source does not have."""
        described = await self._client.call(partial(self._client.core.admin.group_configs, name)) if is_listed else {}
        wanted: dict[str, str] = {}
        for key, config in described.items():
            try:
                if not config.default and config.value is not None:
                    if key in GROUPS and not self._cluster.finalized(GROUPS[key].since):
                        raise BadConfig(f"it needs cluster level {GROUPS[key].since}. Run `nebula upgrade`")
                    wanted = apply_edits(wanted, [(key, "set", config.value)], GROUPS)
            except BadConfig as error:
                comparison.notes.append(f"{key}={config.value} of group {name} is not copied: {str(error).rstrip('.')}")
        mirror, state = self._mirror.name, self._cluster.state
        local, copied = dict(state.group_configs.get(name, {})), state.mirrors.copies.get(mirror, set())
        # A value that equals the source's may be an earlier copy, as after a switch back.
        own = {
            key: value
            for key, value in config_differences(local, wanted).items()
            if not _copy_keys(name, {key: value}) <= copied
        }
        wanted = {key: value for key, value in wanted.items() if key not in own}
        await mark_copies(mirror, self._submit, added=sorted(_copy_keys(name, wanted) - copied))
        edits = [(key, "set", value) for key, value in config_differences(wanted, local).items()]
        deletions = [(key, "delete", None) for key in sorted(local.keys() - wanted.keys() - own.keys())]
        if edits or deletions:
            await self._submit(EditConfigs("group", name, (*edits, *deletions)))
            await mark_copies(
                mirror, self._submit, removed=sorted(_copy_keys(name, config_differences(local, wanted)) & copied)
            )
        return bool(own)


def _copy_keys(group: str, configs: Mapping[str, str]) -> set[str]:
    """The keys of copied values in `MarkMirrorCopies`."""
    return {copy_key("group", group, *each) for each in configs.items()}
