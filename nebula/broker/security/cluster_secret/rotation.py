"""Secret rotation: once an operator has given one node a new secret, all nodes switch to it automatically.

Each node takes three steps: it accepts the new secret beside the old one, uses it, and forgets the old one. It takes a
step once all other nodes have taken the previous one. So two nodes can always communicate, even if one is slow, crashes
or restarts.

There is no leader. Each node reports its step to the others, and sends the new secret to those that lack it. A node
that is down blocks the rotation, and both secrets stay valid meanwhile. An expelled node receives nothing and is not
waited for.

Rules:

1. If two operators start rotations concurrently, the newest secret by `Secret.rank` wins on all nodes. No node returns
   to an older one.
2. Each new secret has its own list of expelled nodes, which never changes. For a different list, the nodes create
   another secret.
3. After a restart, a node resumes from the file `ROTATION`. Without that file it leaves its secrets alone, since an
   operator may be replacing them by hand.
"""

import json
import os
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from enum import IntEnum

from attrs import define
from twisted.internet.defer import DeferredList
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.change_refusals import ConfigRefused
from nebula.broker.process.clock import Clock, pause
from nebula.broker.security.cluster_secret.calls import announce_expulsion, rotate_secret, try_writing_secrets
from nebula.broker.security.trust.secret import Secret, generate_next_secret, write_secrets
from nebula.model import NebulaError, NodeName

ROTATION = "rotation"
"""The file in the data directory that names the new secret and the expelled nodes. It does not contain the secret."""


class RotationStep(IntEnum):
    """A node's progress in a rotation."""

    NONE = 0
    """The node does not have the new secret."""
    ACCEPTS = 1
    USES = 2
    """The node uses the new secret, and still accepts the old one."""
    DONE = 3
    """The node has only the new secret."""


def step_of(secrets: Sequence[Secret], new: Secret) -> RotationStep:
    """The step of a node that has these secrets, in the rotation to `new`."""
    if new not in secrets:
        return RotationStep.NONE
    if secrets[0] != new:
        return RotationStep.ACCEPTS
    return RotationStep.USES if len(secrets) > 1 else RotationStep.DONE


@define(eq=False, repr=False, slots=False)
class Rotation:
    """One node's state in a secret rotation."""

    log = Logger()

    _me: NodeName
    _path: str
    """The file with this node's secrets."""
    _directory: str
    """The data directory, which holds the file `ROTATION`."""
    _secrets: Callable[[], Sequence[Secret]]
    """Returns the node's current secrets."""
    _reload: Callable[[], None]
    """Makes the node read the file of secrets again."""
    _other_nodes: Callable[[], Collection[NodeName] | None]
    """Returns the other registered nodes; None while this node does not know all of them."""
    _calls: PeerCalls

    def __attrs_post_init__(self) -> None:
        self._in_flight: set[NodeName] = set()
        self._steps: dict[NodeName, RotationStep] = {}
        self._errors: dict[NodeName, str] = {}
        """The last known error of each node that cannot advance."""
        self._state_path = os.path.join(self._directory, ROTATION)
        self.new: Secret | None = None
        """The secret that replaces the others; None while nothing is replaced."""
        self.expelled: frozenset[NodeName] = frozenset()
        self._restore()

    def serve_peers(self) -> None:
        """Register the handler of the peer call."""
        rotate_secret.serve(self._calls, self._on_peer_step)

    def begin(self, new: Secret, expelled: Iterable[NodeName] = ()) -> None:
        """Start replacing all secrets with `new`, which expelled nodes never receive. Idempotent.

        :raises NebulaError: this node cannot write its secrets.
        """
        reported_expelled = frozenset(expelled)
        own_secrets, all_expelled = self._secrets(), self.expelled | reported_expelled
        is_known = new in own_secrets or new.rank < max(each.rank for each in own_secrets)
        if is_known and self.new is None and (new not in own_secrets or len(own_secrets) == 1):
            return  # a late message of a finished rotation
        newest = max(filter(None, (new, self.new)), key=lambda each: each.rank)
        if all_expelled != (self.expelled if newest == self.new else reported_expelled):
            newest = generate_next_secret([newest.number])  # an expelled node may have received that one (rule 2)
        if (newest, all_expelled) == (self.new, self.expelled):
            return
        if newest not in own_secrets:
            self._write([*own_secrets, newest])
        self._steps.clear()
        self._errors.clear()
        self.new, self.expelled = newest, all_expelled
        self._save_state()

    def tick(self) -> None:
        """Send the secret to the other nodes, and take the next step if they are ready. Called about once a second."""
        if self.new is None:
            return
        if self.new not in self._secrets():
            self.log.warn("a manual secret rotation was detected, so the automatic rotation is cancelled")
            self._end()
            return
        for name in self._pending_nodes():
            if name not in self._in_flight:
                self._send_secret(name)
        self._advance()

    def waits(self) -> dict[NodeName, str]:
        """The nodes that are not done, and why not."""
        if self.new is None:
            return {}
        steps = {
            **{name: self._steps.get(name, RotationStep.NONE) for name in self._pending_nodes()},
            self._me: self.step,
        }
        return {name: self._errors.get(name, "") for name, step in steps.items() if step is not RotationStep.DONE}

    @property
    def step(self) -> RotationStep:
        """This node's step in the current rotation."""
        return step_of(self._secrets(), self.new) if self.new is not None else RotationStep.NONE

    def _pending_nodes(self) -> list[NodeName]:
        return [name for name in self._other_nodes() or () if name not in self.expelled]

    def _send_secret(self, name: NodeName) -> None:
        """Send the new secret to a node, which responds with its rotation step."""
        new, sent_step = self.new, self.step
        if new is None or name in self.expelled:
            return
        self._in_flight.add(name)

        def answered(step: int) -> None:
            self._errors.pop(name, None)
            self._record_step(name, new, step)

        def failed(failure: Failure) -> None:
            failure.trap(NebulaError)
            self._errors[name] = failure.getErrorMessage()

        def finished(_none: None) -> None:
            self._in_flight.discard(name)
            self._advance()
            if (self.new, self.step) != (new, sent_step):
                self._send_secret(name)  # otherwise it would learn of the new step a second later

        response = self._calls.ask(name, rotate_secret, self._me, new.reveal(), sorted(self.expelled), sent_step)
        response.addCallbacks(answered, failed).addBoth(finished)

    def _on_peer_step(self, name: NodeName, secret: str, expelled: list[NodeName], step: int) -> int:
        """Handle another node's report of the new secret and its step. Return this node's step."""
        new = Secret(secret.encode())
        self.begin(new, expelled)
        self._record_step(name, new, step)
        self._advance()
        return step_of(self._secrets(), new)

    def _record_step(self, name: NodeName, new: Secret, step: int) -> None:
        """Record a node's step. Steps only increase, so a late response cannot undo one."""
        if new == self.new:
            self._steps[name] = max(
                self._steps.get(name, RotationStep.NONE), RotationStep(min(max(step, 0), RotationStep.DONE))
            )

    def _advance(self) -> None:
        """Take the next step if all others have taken this one."""
        if self.new is None or self._other_nodes() is None:
            return
        step, old_secrets = self.step, [each for each in self._secrets() if each != self.new]
        if any(self._steps.get(name, RotationStep.NONE) < step for name in self._pending_nodes()):
            return
        if step is RotationStep.DONE:
            self._end()
            return
        try:
            self._write([self.new, *old_secrets] if step is RotationStep.ACCEPTS else [self.new])
        except NebulaError as error:
            self._errors[self._me] = str(error)
        else:
            self._advance()  # a single node need not wait for others

    def _write(self, secrets: Sequence[Secret]) -> None:
        """Write the secret file and reload it. :raises NebulaError: the file cannot be written."""
        try:
            write_secrets(self._path, secrets)
        except OSError as error:
            raise NebulaError(f"{self._me} cannot write {self._path}: {error.strerror or error}") from error
        self._errors.pop(self._me, None)
        self._reload()

    def obstacle(self) -> str:
        """Rewrite the secret file as a test. Return the error, or an empty string."""
        try:
            write_secrets(self._path, self._secrets())
        except OSError as error:
            return f"{self._me} cannot write {self._path}: {error.strerror or error}"
        return ""

    # State that survives a restart.

    def _save_state(self) -> None:
        assert self.new is not None
        temporary_path = f"{self._state_path}.new"
        with suppress(OSError):  # then the other nodes send it again after a restart
            with open(temporary_path, "w") as file:
                json.dump({"secret": self.new.name, "expelled": sorted(self.expelled)}, file)
            os.replace(temporary_path, self._state_path)

    def _restore(self) -> None:
        with suppress(OSError, ValueError, KeyError, TypeError):
            with open(self._state_path) as file:
                saved = json.load(file)
            self.new = next((each for each in self._secrets() if each.name == saved["secret"]), None)
            self.expelled = frozenset(saved["expelled"]) if self.new is not None else frozenset()

    def _end(self) -> None:
        self.new, self.expelled = None, frozenset()
        self._steps.clear()
        self._errors.clear()
        with suppress(OSError):
            os.remove(self._state_path)


EXPULSION_GRACE_S = 2.0
"""Seconds that an expelled node gets to transfer its leaderships and stop."""
POLL_INTERVAL_S = 0.05


@define(eq=False, repr=False, slots=False)
class RotationOrder:
    """An operator's request to rotate the secret, and perhaps to expel a node.
    Checks the preconditions before the rotation starts."""

    log = Logger()

    _me: NodeName
    _rotation: Rotation
    _calls: PeerCalls
    _is_connected: Callable[[NodeName], bool]
    """Returns whether there is a link to a node."""
    _clock: Clock
    _stop: Callable[[], object]
    """Stops this node gracefully."""

    def __attrs_post_init__(self) -> None:
        self._is_leaving = False

    def serve_peers(self) -> None:
        """Register the handlers of peer calls."""
        self._rotation.serve_peers()
        try_writing_secrets.serve(self._calls, self._rotation.obstacle)
        announce_expulsion.serve(self._calls, self._on_expelled)

    def _on_expelled(self) -> None:
        """Stop this node. A compromised node would ignore the call, but the rotation still locks it out."""
        if self._is_leaving:
            return  # a duplicate notification
        self._is_leaving = True
        text = "{me} was expelled from its cluster, and is stopping. To rejoin, it needs a new --data-dir and a token"
        self.log.critical(text, me=self._me)
        self._clock.callLater(0, self._stop)

    async def run(self, new: Secret, others: Collection[NodeName], expelled: Sequence[NodeName]) -> None:
        """Begin to replace all secrets by `new`. The nodes continue by themselves, and those that are down follow when
        they return.

        :raises ConfigRefused: the rotation could not finish, so it is not started."""
        expelled = sorted(self._rotation.expelled.union(expelled))  # an earlier order may not be done yet
        remaining = [name for name in others if name not in expelled]
        if expelled and 2 * len(expelled) >= len(others) + 1:
            raise ConfigRefused("the remaining nodes would not form a quorum")
        obstacles = [
            self._rotation.obstacle(),
            *await self._collect_write_errors([name for name in remaining if self._is_connected(name)]),
        ]
        for obstacle in filter(None, obstacles):
            raise ConfigRefused(
                f"{obstacle}. Rotate the secret at the file's source, as docs/security.md describes, or keep the file "
                "in the node's data "
                "directory"
            )
        for name in expelled:
            await self._notify_expelled(name)
        self._rotation.begin(new, expelled)
        self._rotation.tick()

    async def _collect_write_errors(self, names: Sequence[NodeName]) -> list[str]:
        """The reasons why these nodes cannot write their secrets. A node that does not respond is not counted."""
        calls = [self._calls.ask(name, try_writing_secrets) for name in names]
        return [str(response) for succeeded, response in await DeferredList(calls, consumeErrors=True) if succeeded]

    async def _notify_expelled(self, name: NodeName) -> None:
        """Give a node a moment to transfer its leaderships and stop.
        Otherwise its clients would get stale metadata from it."""

        def failed(failure: Failure) -> None:
            failure.trap(NebulaError)

        self._calls.ask(name, announce_expulsion).addErrback(failed)
        deadline = self._clock.seconds() + EXPULSION_GRACE_S
        while self._is_connected(name) and self._clock.seconds() < deadline:
            await pause(self._clock, POLL_INTERVAL_S)
