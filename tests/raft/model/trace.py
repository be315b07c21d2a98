"""Writes a history of the model as a script for `tests/raft/script.py`."""

import textwrap
from collections import defaultdict
from collections.abc import Iterator

from tests.raft.model.search import Search, Trace
from tests.raft.script import Script

MESSAGE_FATES = ("next", "lose", "delay", "repeat", "late")


def blocks(search: Search, trace: Trace) -> list[list[str]]:
    """Return the script's commands.
    A block has one command for a node, and the fates of the messages that follow from it."""
    found = [list(_preamble(search))]
    aside = defaultdict(list)
    for step in trace.steps:
        if step.verb not in MESSAGE_FATES:
            name = search.scenario.names[step.subject]
            words = [name, *step.arguments]
        else:
            sender, name, *_ = search.machines.envelopes.by_number[step.subject]
            words = [sender, name]
            if step.verb in ("delay", "repeat"):
                aside[sender, name].append(step.subject)
            elif step.verb == "late":
                words.append(str(aside[sender, name].index(step.subject) + 1))
        if step.verb not in MESSAGE_FATES or step.verb == "late":
            found.append([])
        found[-1] += [f"slow {name}"] * step.slows + [" ".join([step.verb, *words])]
    return found


def _preamble(search: Search) -> Iterator[str]:
    scenario = search.scenario
    yield f"runs {scenario.run_bytes}"
    if scenario.in_markers:
        yield "markers"
    yield f"cluster {scenario.voters}" + (f" learners {scenario.learners}" if scenario.learners else "")
    yield " ".join(["untimed", *scenario.ignored])
    yield "watch"


def script_of(search: Search, trace: Trace) -> str:
    """Return the script with its output. The script is played on the real storage, without the model's code.

    :raises AssertionError: the script and the model end in different states.
    """
    heading = f'Scenario "{search.scenario.name}" ends with: {trace.result}'
    script, lines = Script(), textwrap.wrap(heading, 138, initial_indent="# ", subsequent_indent="# ")
    for block in [*blocks(search, trace), ["status"]]:
        for command in block:
            try:
                script.run(command)
            except Exception as error:
                if trace.nodes:  # otherwise the model has seen an exception too
                    raise
                script.say(f"{type(error).__name__}: {error}")
        lines += [*block, "----", *script.take(), ""]
    for node in trace.nodes:
        raft = script.members[node.name].up
        voters = tuple(voter.node for voter in raft.voters)
        played = raft.leader_epoch, raft.lead is not None, raft.end(), raft.commit, voters
        if played != (node.term, node.leads, node.end, node.commit, node.voters):
            raise AssertionError("\n".join([f"the script ends with {played}, but the model with {node}", *lines]))
    return "\n".join(lines)
