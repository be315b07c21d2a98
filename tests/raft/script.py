"""Golden scripts: text commands drive a cluster of Raft nodes, and the result is text too.

A script has blocks of commands, each followed by `----` and the expected output; `#` begins a comment. Time passes and
messages move only when a command says so, so a script always has the same output.
`NEBULA_REWRITE=1 trial tests.raft.test_scripts` writes the actual output into the scripts; then review the diff like
code. `python -m tests.raft.script FILE` shows one script with its actual output.

Commands (A, B are nodes; one or more of them where it says ...):

    runs BYTES                          limit the appends of the next cluster to this size, or to one batch
    cluster A ...  [learners B ...]     start a new cluster
    join A                              start a node with an empty disk that knows no other node
    elect A                             no node hears the leader any more, and A asks for pre-votes
    stand A                             A asks for pre-votes while the others still hear the leader
    suspect A ...                       A gets evidence that its leader is gone
    propose A TEXT                      publish at A
    settle                              deliver messages until none are left
    lead A                              deliver messages until A has won its election, and no further
    tick SECONDS                        let time pass in steps of 0.02 s, delivering all along
    cut A B ... | heal                  nothing passes between A and the others, both ways; end all cuts
    mute A B ...                        lose what A sends to the others, with the messages that are under way
    hold A B                            hold back what A sends to B; release A B [backwards|twice] delivers it
    pass A B                            deliver what was held back from A to B, and keep holding
    deliver A B                         deliver only the messages that are under way from A to B
    slow A | sync A                     A's disk stops finishing writes; it finishes them all
    crash A | restart A                 power cut: what was not synced is lost
    sleep A | wake A                    pause A's process, while its messages wait; continue it
    transfer A B                        A hands its leadership to B
    change A voters B ... [learners C ...]
    markers [A ...]                     from now on, changes go into term markers; or only those of these nodes
    outlive A B                         A continues without B, whose disk is gone
    compact A                           A's log begins at its commit
    watch | hush                        show messages; stop showing them
    status

Single steps, in which the model checker (`tests.raft.model`) prints its counterexamples:

    untimed [KIND ...]                  from now on all timers have expired, and messages of these kinds are lost
    next A B | lose A B                 deliver the oldest message from A to B; lose it
    delay A B | repeat A B              put that message aside; deliver it, and put a copy aside
    late A B [N]                        deliver the first message from A to B that was put aside, or the Nth
    campaign A                          A asks for votes without pre-votes, as after a transfer
    beat A | probe A B                  A sends heartbeats; A asks B with an empty append how far it is
    steady A B                          A sends B the state of a steady group
    read A                              A begins a heartbeat round for a read
    sync A ballot | sync A log          A's slow disk finishes its oldest write of that kind
    reboot A                            crash and restart
    damage A POSITION known|unknown     A restarts with its log cut to POSITION, and knows or does not
                                        know where it ended
"""

import inspect
import math
import random
import sys
from collections import defaultdict, deque
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from nebula.model import START, NebulaError, Position, Voter
from nebula.raft import Ballot, RaftNode, RaftSettings
from nebula.raft import messages as m
from nebula.raft.invariants import SeenState, check_state, check_step
from nebula.raft.runs import entries_of
from nebula.records.entries import DATA, TERM_MARKER, StartRecord
from nebula.records.record import build_batch
from nebula.storage import NebulaLog
from tests.raft.steady_call import SteadyCall, make_call, serve_call
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.file_system import Worst

STEP = 0.02
"""Seconds between two ticks, as in `broker.node`."""
KINDS = {DATA: "batch", TERM_MARKER: "marker"}


class Member:
    """One node: a disk, and a Raft node while it is up."""

    def __init__(self, script: Script, name: str, voters: tuple[Voter, ...], learners: tuple[Voter, ...]) -> None:
        self.script = script
        self.me = voter(name)
        self.disk = SimulatedDisk()
        NebulaLog.create(self.disk, "/d/p", StartRecord(START, (), voters, learners, b"", b""))
        self.ballot = Ballot(0, None)
        self.slow = self.asleep = False
        self.unsynced: list[Ballot | Position] = []
        self.damage: tuple[Position, bool] | None = None
        """The quarantine of a `damage` command, and whether the former end is unknown."""
        self.raft: RaftNode | None = None
        self.start()

    @property
    def up(self) -> RaftNode:
        assert self.raft is not None, f"{self.me.node} is down"
        return self.raft

    def start(self) -> None:
        self.log = NebulaLog.open(self.disk, "/d/p")
        rng = random.Random(self.me.node)
        quarantine = self.damage or (self.log.quarantine, False)
        self.raft = RaftNode(self.me, 1, self.log, self.ballot, rng, self.script.now, self.script.settings, *quarantine)
        self.told = self.seen = self._state()
        self.invariants = SeenState.of(self.raft)

    def crash(self) -> None:
        self.raft, self.unsynced, self.slow = None, [], False
        self.disk.crash(Worst())

    def _state(self) -> tuple[str, int, Position]:
        raft = self.up
        return raft.role, raft.term, raft.commit

    def drain(self) -> None:
        """Process a Ready like `broker/replicas/replica.py` and `broker/replicas/drain.py`."""
        stepped = True  # the broker looks at a partition after every message, whatever came of it
        while self.raft is not None and not self.asleep and (stepped or self.raft.has_ready()):
            stepped = False
            ready = self.raft.ready()
            for to, message in ready.messages:
                self.script.send(self.me.node, to.node, message)
            if ready.reset is not None:
                self.script.say(f"{self.me.node} starts over at {ready.reset.position}")
                self.log.reset(ready.reset)
                self.raft.installed(ready.reset)
            if ready.truncate is not None:
                self.script.say(f"{self.me.node} cuts {self.log.end()} back to {ready.truncate}")
                self.log.truncate(ready.truncate)
            if ready.reset is not None or ready.truncate is not None:  # as in `Replica.persisted`
                self.unsynced = [write for write in self.unsynced if isinstance(write, Ballot)]
            if ready.ballot is not None:
                self.unsynced.append(ready.ballot)
            if ready.entries:
                self.log.append(ready.entries)
                self.unsynced.append(ready.entries[-1].end)
            self.raft.applied(ready.commit)
            if self.unsynced and not self.slow:
                self.sync()
            elif ready.reset is None:
                break
        if self.script.untimed and self.raft is not None:
            self.raft.elector.allow_for_delay(-math.inf)
        self.tell()

    def sync(self, kind: type | None = None) -> None:
        """Finish all writes, or the oldest one of a kind."""
        for write in [each for each in self.unsynced if isinstance(each, kind)][:1] if kind else list(self.unsynced):
            self.unsynced.remove(write)
            if isinstance(write, Ballot):
                self.ballot = write
                self.up.ballot_persisted(write)
            else:
                for file in self.log.dirty_files():
                    file.sync()
                self.log.synced(write, self.up.commit)
                self.up.persisted(write)

    def tell(self) -> None:
        """Say what changed, and check what must hold."""
        if self.raft is None:
            return
        if self.raft.quarantine is None:
            self.damage = None
        check_state(self.raft)
        check_step(self.invariants, self.raft)
        self.invariants = SeenState.of(self.raft)
        (role, term, commit), (was, _, before) = self._state(), self.told
        self.told = role, term, commit
        name = self.me.node
        if role == "leader" and was != "leader":
            self.script.say(f"{name} leads term {term}")
        elif role == "candidate" and was != "candidate":
            self.script.say(f"{name} stands in term {term}")
        elif role == "precandidate" and was != "precandidate":
            self.script.say(f"{name} asks for pre-votes")
        elif was == "leader" and role != "leader":
            self.script.say(f"{name} steps down, term {term}")
        if commit != before:
            self.script.say(f"{name} commits {commit}")

    def describe(self) -> str:
        if self.raft is None:
            return f"{self.me.node} down"
        raft = self.raft
        learners = f" learners {names(raft.learners)}" if raft.learners else ""
        return (
            f"{self.me.node} {raft.role:12} term {raft.term}  end {raft.end()}  on disk {raft.persisted_end}"
            f"  commit {raft.commit}  voters {names(raft.voters)}{learners}"
        )


def voter(name: str) -> Voter:
    return Voter(name, name)


def position(text: str) -> Position:
    """The position that is written offset@term."""
    offset, term = text.split("@")
    return Position(int(term), int(offset))


def members_in(words: Sequence[str]) -> tuple[tuple[Voter, ...], tuple[Voter, ...]]:
    """The voters and the learners in `A ... [learners B ...]`."""
    cut = words.index("learners") if "learners" in words else len(words)
    return tuple(map(voter, words[:cut])), tuple(map(voter, words[cut + 1 :]))


def names(voters: tuple[Voter, ...]) -> str:
    return " ".join(voter.node for voter in voters)


def shown(message: Any) -> str:
    """A message in words."""
    match message:
        case m.PreVote(term, last):
            return f"would you vote for me in term {term}? my log ends at {last}"
        case m.PreVoteReply(term, granted):
            return f"{'yes' if granted else 'no'}, term {term}"
        case m.Vote(term, last):
            return f"vote for me in term {term}, my log ends at {last}"
        case m.VoteReply(term, granted):
            return f"{'you have my vote' if granted else 'no vote'} in term {term}"
        case m.Append():
            parts = [f"{KINDS.get(e.kind, 'members')} {e.end}" for e in entries_of(message.run, message.prev)]
            return f"append after {message.prev}: {', '.join(parts) or 'nothing'}; term {message.term}"
        case m.AppendReply():
            return f"on my disk up to {message.match}, term {message.term}"
        case m.AppendReject():
            return f"I lack that; we may agree up to {message.last_common}, term {message.term}"
        case m.Install():
            return f"start over at {message.start.position}, term {message.term}"
        case m.TimeoutNow():
            return f"stand at once, term {message.term}"
        case SteadyCall():
            return f"steady, committed up to {message.commit}, term {message.term}"
    return ""


class Script:
    """A cluster, its messages in flight, and its output since the last `take`."""

    def __init__(self) -> None:
        self.now = 0.0
        self.settings = RaftSettings()
        self.members: dict[str, Member] = {}
        self.mail: deque[tuple[str, str, Any]] = deque()
        self.held: dict[tuple[str, str], list[Any]] = {}
        self.aside: dict[tuple[str, str], list[Any]] = defaultdict(list)
        self.cuts: set[tuple[str, str]] = set()
        self.watching = False
        self.untimed = False
        self.ignored: tuple[str, ...] = ()
        self.in_markers: set[str] = set()
        """The nodes that put changes into term markers; "*" stands for all."""
        self.lines: list[str] = []

    def say(self, line: str) -> None:
        self.lines.append(line)

    def take(self) -> list[str]:
        lines, self.lines = self.lines, []
        return lines or ["(nothing)"]

    def send(self, sender: str, to: str, message: Any) -> None:
        if type(message).__name__ in self.ignored:
            return
        if (sender, to) in self.held:
            self.held[sender, to].append(message)
        elif to in self.members and (sender, to) not in self.cuts:
            self.mail.append((sender, to, message))

    def run(self, command: str) -> None:
        """Carry out one line."""
        verb, *words = command.split()
        try:
            getattr(self, f"do_{verb}")(*words)
        except NebulaError as refused:
            self.say(f"refused: {refused}")
        for member in self.members.values():
            member.drain()

    def deliver(self) -> None:
        """One message."""
        sender, to, message = self.mail.popleft()
        member = self.members[to]
        if member.raft is None:
            return
        if self.watching and shown(message):
            self.say(f"  {sender} → {to}  {shown(message)}")
        if not isinstance(message, SteadyCall):
            member.raft.step(voter(sender), message)
        elif serve_call(member.raft, voter(sender), message):
            self.say(f"{to} is steady in term {member.raft.term}")
        member.drain()

    # ── commands ────────────────────────────────────────────────────────────────────────────────────────────────────

    def do_runs(self, size: str) -> None:
        self.settings = RaftSettings(run_bytes=int(size))

    def do_cluster(self, *words: str) -> None:
        voters, learners = members_in(words)
        self.members = {v.node: Member(self, v.node, voters, learners) for v in (*voters, *learners)}

    def do_join(self, name: str) -> None:
        self.members[name] = Member(self, name, (), ())

    def do_elect(self, name: str) -> None:
        for member in self.members.values():
            if member.raft is not None:
                member.raft.suspect_leader()
                member.raft.elector.wait()
        self.do_stand(name)

    def do_stand(self, name: str) -> None:
        raft = self.members[name].up
        raft.campaign()
        raft.tick(self.now)

    def do_suspect(self, *names: str) -> None:
        for name in names:
            self.members[name].up.suspect_leader()

    def do_propose(self, name: str, *words: str) -> None:
        self.members[name].up.propose(build_batch([(None, " ".join(words).encode(), (), 0)]), 1)

    def do_settle(self) -> None:
        awake = True
        for member in self.members.values():
            member.drain()
        while awake:
            awake = False
            for _ in range(len(self.mail)):
                if self.members[self.mail[0][1]].asleep:
                    self.mail.rotate(-1)
                else:
                    self.deliver()
                    awake = True

    def do_lead(self, name: str) -> None:
        raft = self.members[name].up
        while self.mail and (raft.lead is None or raft.lead.is_standing):
            self.deliver()

    def do_tick(self, seconds: str) -> None:
        for _ in range(round(float(seconds) / STEP)):
            self.now = round(self.now + STEP, 6)
            for member in self.members.values():
                if member.raft is not None and not member.asleep:
                    member.raft.tick(self.now)
            self.do_settle()

    def do_cut(self, name: str, *others: str) -> None:
        self.do_mute(name, *others)
        self.cuts |= {(other, name) for other in others}

    def do_mute(self, name: str, *others: str) -> None:
        self.cuts |= {(name, other) for other in others}
        self.mail = deque(row for row in self.mail if row[:2] not in self.cuts)

    def do_heal(self) -> None:
        self.cuts.clear()

    def do_hold(self, sender: str, to: str) -> None:
        self.held[sender, to] = [message for *route, message in self.mail if route == [sender, to]]
        self.mail = deque(row for row in self.mail if row[:2] != (sender, to))

    def do_release(self, sender: str, to: str, how: str = "") -> None:
        messages = self.held.pop((sender, to))
        rows = [(sender, to, message) for message in messages]
        self.mail.extend(reversed(rows) if how == "backwards" else rows * 2 if how == "twice" else rows)

    def do_pass(self, sender: str, to: str) -> None:
        rows = [(sender, to, message) for message in self.held[sender, to]]
        self.held[sender, to] = []
        self._deliver_now(rows)

    def do_deliver(self, sender: str, to: str) -> None:
        rows = [row for row in self.mail if row[:2] == (sender, to)]
        self.mail = deque(row for row in self.mail if row[:2] != (sender, to))
        self._deliver_now(rows)

    def _deliver_now(self, rows: list[tuple[str, str, Any]]) -> None:
        for row in rows:
            self.mail.appendleft(row)
            self.deliver()

    def do_slow(self, name: str) -> None:
        self.members[name].slow = True

    def do_sync(self, name: str, what: str = "") -> None:
        member = self.members[name]
        member.slow = member.slow and bool(what)
        member.sync({"ballot": Ballot, "log": Position, "": None}[what])

    def do_crash(self, name: str) -> None:
        self.members[name].crash()

    def do_restart(self, name: str) -> None:
        self.members[name].start()

    def do_sleep(self, name: str) -> None:
        self.members[name].asleep = True

    def do_wake(self, name: str) -> None:
        """Check the elapsed time before anything else, like `Replicas.step_down_after_pause`."""
        self.members[name].asleep = False
        self.members[name].up.tick(self.now)

    def do_transfer(self, name: str, target: str) -> None:
        self.members[name].up.transfer(voter(target))

    def do_change(self, name: str, _voters: str, *words: str) -> None:
        self.members[name].up.change(*members_in(words), self._uses_markers(name))

    def do_markers(self, *names: str) -> None:
        self.in_markers.update(names or "*")

    def _uses_markers(self, name: str) -> bool:
        return not self.in_markers.isdisjoint((name, "*"))

    def do_outlive(self, name: str, lost: str) -> None:
        self.members[name].up.continue_without(voter(lost), self._uses_markers(name))

    def do_compact(self, name: str) -> None:
        member = self.members[name]
        position = member.up.commit
        member.log.delete_before(member.log.record_at(position, position.offset, b""))
        member.up.log_starts(position)

    def do_watch(self) -> None:
        self.watching = True

    def do_hush(self) -> None:
        self.watching = False

    def do_status(self) -> None:
        for member in self.members.values():
            self.say(member.describe())

    # ── single steps ────────────────────────────────────────────────────────────────────────────────────────────────

    def _take_oldest(self, sender: str, to: str) -> Any:
        index = [row[:2] for row in self.mail].index((sender, to))
        message = self.mail[index][2]
        del self.mail[index]
        return message

    def do_untimed(self, *ignored: str) -> None:
        self.untimed, self.ignored = True, ignored

    def do_next(self, sender: str, to: str) -> None:
        self._deliver_now([(sender, to, self._take_oldest(sender, to))])

    def do_lose(self, sender: str, to: str) -> None:
        self._take_oldest(sender, to)

    def do_delay(self, sender: str, to: str) -> None:
        self.aside[sender, to].append(self._take_oldest(sender, to))

    def do_repeat(self, sender: str, to: str) -> None:
        self.do_delay(sender, to)
        self._deliver_now([(sender, to, self.aside[sender, to][-1])])

    def do_late(self, sender: str, to: str, number: str = "1") -> None:
        self._deliver_now([(sender, to, self.aside[sender, to][int(number) - 1])])

    def do_campaign(self, name: str) -> None:
        raft = self.members[name].up
        raft.step(raft.me, m.TimeoutNow(raft.term))

    def do_beat(self, name: str) -> None:
        self.members[name].up.beat_soon()

    def do_probe(self, name: str, peer: str) -> None:
        self.members[name].up.probe(voter(peer))

    def do_steady(self, name: str, peer: str) -> None:
        self.send(name, peer, make_call(self.members[name].up, voter(peer)))

    def do_read(self, name: str) -> None:
        self.members[name].up.confirm()

    def do_reboot(self, name: str) -> None:
        self.do_crash(name)
        self.do_restart(name)

    def do_damage(self, name: str, keep: str, former_end: str) -> None:
        self.do_reboot(name)
        member = self.members[name]
        member.damage = (START, True) if former_end == "unknown" else (member.log.end(), False)
        member.log.truncate(position(keep))
        self.do_reboot(name)


class ScriptMistake(Exception):
    """A line that cannot be run."""


def _check(command: str, script: Any) -> None:
    """:raises ScriptMistake: the command is unknown, has too few or too many words, or names an unknown node."""
    verb, *words = command.split()
    if not isinstance(script, Script):
        return
    try:
        arguments = inspect.signature(getattr(script, f"do_{verb}")).bind(*words).arguments
    except AttributeError, TypeError:
        raise ScriptMistake(f"{command!r} is not a command; see the docstring of tests/raft/script.py") from None
    nodes = [arguments[key] for key in ("name", "sender", "to", "peer") if key in arguments]
    nodes += [*arguments.get("who", ()), *arguments.get("others", ())]
    if verb != "join" and (unknown := [name for name in nodes if name not in script.members]):
        raise ScriptMistake(f"{command!r}: there is no node {unknown[0]}. Nodes: {', '.join(script.members) or 'none'}")


def replay(path: Path, script: Any = None) -> tuple[str, str]:
    """The script as it stands, and as it should. `script` runs its commands; by default they are those for Raft."""
    script = script or Script()
    rows: list[str] = []
    commands: list[str] = []
    text, expecting = path.read_text(), False

    def output() -> list[str]:
        for command in commands:
            _check(command, script)
            script.run(command)
        return ["----", *script.take()]

    for line in text.splitlines():
        if line == "----":
            rows += output()
            commands, expecting = [], True
        elif expecting and line:
            continue
        else:
            expecting = False
            rows.append(line)
            if line and not line.startswith("#"):
                commands.append(line)
    if commands:
        rows += output()
    return text, "\n".join(rows).rstrip("\n") + "\n"


if __name__ == "__main__":
    try:
        print(replay(Path(sys.argv[1]))[1], end="")
    except ScriptMistake as mistake:
        sys.exit(str(mistake))
