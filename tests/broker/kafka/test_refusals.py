"""Exceptions, and the error codes that clients get for them."""

import re
from pathlib import Path

from twisted.python.modules import getModule
from twisted.trial.unittest import SynchronousTestCase

import nebula
from nebula.broker.kafka.refusals import CODES, REASONS, CallRefused, code_of
from nebula.cluster.admission import TimestampRefused
from nebula.cluster.groups import GroupError
from nebula.cluster.shares import ShareRefused
from nebula.cluster.transactions import TransactionRefused
from nebula.model import NebulaError
from nebula.wire import errors
from tests.support.tiers import in_tier

TIER = "quick"

SERVER = ("model", "records", "raft", "storage", "gossip", "cluster", "wire", "broker")
NEVER_ANSWERED = {
    # A client's bytes that do not decode: its connection is closed.
    "DecodeError", "UnsupportedVersion", "UnexpectedHTTP",
    # They stop a replica or a node.
    "InvariantBroken", "StartRefused", "AddressUnavailable", "UnsafePath",
    # Between nodes: no call declares them, so the caller gets a PeerGone.
    "ChangeRefused", "LateCall", "UnknownPeerCall",
    # A mirror's: they appear in its status, or as the text of a refused order.
    "MirrorRefused", "Diverged",
    # The text of a refused order about tiered storage.
    "TierRefused",
    # The console's: answered over HTTP.
    "BadRequest", "LeaderMoving", "CredentialsRequired", "NotHere", "RecordRequestRefused", "ForeignRequest",
    "IncompleteDownload", "TopicRecreated",
    # Reading the files of a stopped node.
    "NotALog",
    # A node that joins with a token, before it starts.
    "NoToken", "NotJoined",
    # For publishing in process.
    "PublishFailed",
    # The client's side of the protocol.
    "NotServed",
    # A root: its subclasses are raised.
    "ProducerError",
}  # fmt: skip


def errors_of_the_server() -> dict[str, type[NebulaError]]:
    """Every exception that the packages of a node define."""
    for package in SERVER:
        for module in getModule(f"nebula.{package}").walkModules():
            if not module.name.endswith("__main__"):
                module.load()
    kinds, pending = dict[str, type[NebulaError]](), [NebulaError]
    while pending:
        for kind in pending.pop().__subclasses__():
            pending.append(kind)
            if kind.__module__.split(".")[1] in SERVER:
                kinds[kind.__name__] = kind
    return kinds


class CodeTests(SynchronousTestCase):
    """The table."""

    def test_every_error_has_a_code(self) -> None:
        """If this failed, a transient failure would be reported as "unknown server error",
        which most clients do not retry."""
        known = errors_of_the_server()
        lost = {
            name
            for name, kind in known.items()
            if not issubclass(kind, CallRefused | GroupError | ShareRefused | TransactionRefused)
            and not any(base in CODES for base in kind.__mro__)
        }
        self.assertEqual(lost, NEVER_ANSWERED)

    @in_tier("gate")
    def test_every_reason_has_a_code(self) -> None:
        """If this failed, a batch that is refused for a new reason would close its producer's connection
        with a traceback."""
        root = Path(nebula.__file__).parent
        text = "".join(path.read_text() for path in root.rglob("*.py"))
        reasons = set(re.findall(r'(?:RefusedBatch|RecordsRefused|TimestampRefused)\(\s*"(\w+)"', text)) | {"corrupt"}
        self.assertEqual(reasons, REASONS.keys())

    def test_the_nearest_class_counts(self) -> None:
        """If this failed, a producer whose clock is wrong would learn that its bytes are damaged,
        and send them indefinitely."""
        self.assertEqual(code_of(TimestampRefused("invalid_timestamp", "late", [])), errors.INVALID_TIMESTAMP)
        self.assertEqual(code_of(GroupError(errors.ILLEGAL_GENERATION)), errors.ILLEGAL_GENERATION)

    def test_a_bug_is_not_reported_as_a_transient_error(self) -> None:
        """If this failed, a bug would be answered as "not enough replicas", and nobody would find it in the log."""
        self.assertEqual(code_of(KeyError("oops")), errors.UNKNOWN_SERVER_ERROR)
        self.assertEqual(len(self.flushLoggedErrors(KeyError)), 1)
