"""Derives the next due time of each recurring schedule from the records of a schedule topic.

A recurring schedule has two records with different keys. Clients write its *declaration*, and the leader writes its
*progress*. So a delivery cannot overwrite a cancellation or a replacement, and a process that declares its rules at
each start cannot overwrite the progress, however the two are ordered and compacted.

1. A declaration with the rule of the previous one keeps the due time. Any other begins with its first occurrence.
2. A progress record sets the due time, unless its schedule was cancelled or got another rule after the declaration
   that the leader had read.
3. Compaction removes the earlier records on which rules 1 and 2 depend. So whenever the last progress record differs
   from their result, the leader writes the result, or a tombstone if the schedule is gone.
"""

from dataclasses import dataclass

from nebula.model import Offset
from nebula.records.recurrence_rules import InvalidRule, RecurrenceRule
from nebula.records.schedules import RuleDeclaration, ScheduleProgress


@dataclass(slots=True)
class Recurrence:
    """The state of one recurring schedule."""

    rule: RecurrenceRule | None = None
    declared: Offset | None = None
    """The offset of the last declaration; None if the schedule is gone, or only its progress has been read."""
    from_ms: int = 0
    due_ms: int | None = None
    """The next due time; None until it is needed. A new leader thus evaluates no rule that has a progress record."""
    ended: Offset = -1
    """The offset at which the ID was last cancelled, or got another rule."""


class Recurrences:
    """Follows the committed records of a schedule topic in order."""

    def __init__(self) -> None:
        self.states: dict[bytes, Recurrence] = {}
        """The recurring schedules by their ID."""
        self.unsaved: dict[bytes, None] = {}
        """The IDs whose progress records are missing or outdated (rule 3)."""

    def declare(self, schedule_id: bytes, offset: Offset, declaration: RuleDeclaration) -> None:
        state = self.states.setdefault(schedule_id, Recurrence())
        if state.rule != declaration.rule:
            if state.declared is not None:
                state.ended = offset
            state.rule, state.from_ms, state.due_ms = declaration.rule, declaration.from_ms, None
            self.unsaved[schedule_id] = None
        elif state.declared is None:  # compaction has left the progress record first
            self.unsaved.pop(schedule_id, None)
        state.declared = offset

    def end(self, schedule_id: bytes, offset: Offset) -> None:
        """Apply a cancellation, or a schedule that does not recur."""
        if schedule_id in self.states:
            self.states[schedule_id] = Recurrence(ended=offset)
            self.unsaved[schedule_id] = None

    def accepts(self, schedule_id: bytes, progress: ScheduleProgress) -> bool:
        """Whether a progress record would set the due time (rule 2)."""
        state = self.states.get(schedule_id) or Recurrence()
        return progress.declared >= state.ended and (state.declared is None or state.rule == progress.rule)

    def advance(self, schedule_id: bytes, progress: ScheduleProgress) -> None:
        state = self.states.setdefault(schedule_id, Recurrence())
        self.unsaved[schedule_id] = None
        if self.accepts(schedule_id, progress):
            state.rule, state.due_ms = progress.rule, progress.next_ms
            if state.declared is not None:
                del self.unsaved[schedule_id]

    def delete_progress(self, schedule_id: bytes) -> None:
        """Apply the tombstone of a progress record."""
        if schedule_id in self.states and self.states[schedule_id].declared is not None:
            self.unsaved[schedule_id] = None
        else:
            self.states.pop(schedule_id, None)
            self.unsaved.pop(schedule_id, None)

    def progress(self, schedule_id: bytes) -> ScheduleProgress | None:
        """The current progress of a schedule; None if it is not declared."""
        state = self.states.get(schedule_id)
        if state is None or state.rule is None or state.declared is None:
            return None
        if state.due_ms is None:
            try:
                state.due_ms = state.rule.first_ms(state.from_ms)
            except InvalidRule:  # another node or cluster knew its time zone. The delivery reports that
                state.due_ms = state.from_ms
        return ScheduleProgress(state.rule, state.declared, state.due_ms)
