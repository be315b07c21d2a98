"""The registry of errors: complete, and the only place where causes and remedies are written."""

import re

from kio.schema.errors import ErrorCode
from twisted.trial.unittest import SynchronousTestCase

from generators.errors_page import page
from nebula import errors
from nebula.cli.generate.prometheus import ALERTS
from nebula.errors.client import ClientError, DeliveryError, from_kafka
from nebula.errors.registry import BY_KAFKA, REGISTRY, find, parse
from nebula.wire import errors as numbers
from tests.support import ROOT

TIER = "quick"

HANDLED = {
    "NONE",
    "FETCH_SESSION_ID_NOT_FOUND",
    "FETCH_SESSION_TOPIC_ID_ERROR",
    "INVALID_FETCH_SESSION_EPOCH",
    "MEMBER_ID_REQUIRED",
    "REBOOTSTRAP_REQUIRED",
}
"""Kafka's codes that no caller ever sees: the client goes on by itself, or does not send the field that causes them."""
JOINS_AGAIN = {
    numbers.ILLEGAL_GENERATION, numbers.UNKNOWN_MEMBER_ID, numbers.REBALANCE_IN_PROGRESS, numbers.FENCED_INSTANCE_ID,
    numbers.FENCED_MEMBER_EPOCH, numbers.STALE_MEMBER_EPOCH,
}  # fmt: skip
"""Kafka's own consumer does not repeat the request after these, but joins its group again; so does Nebula's."""


def subclasses(root: type[ClientError]) -> list[type[ClientError]]:
    return [cls for child in root.__subclasses__() for cls in (child, *subclasses(child))]


class RegistryTests(SynchronousTestCase):
    """The error registry is complete, and each entry has all its fields."""

    def test_cause_and_remedy(self) -> None:
        """If this failed, a person would meet a code that says neither what happened nor what to do."""
        for entry in REGISTRY.values():
            self.assertGreater(len(entry.what), 20, entry)
            self.assertGreater(len(entry.remedy), 15, entry)

    def test_every_code_in_the_tree(self) -> None:
        """If this failed, a message would carry a code that `nebula errors` does not know:
        add it to errors/table.py."""
        used: dict[str, str] = {}
        for path in sorted([*(ROOT / "nebula").rglob("*.py"), *(ROOT / "docs").rglob("*.md"), ROOT / "README.md"]):
            used.update((code, path.name) for code in re.findall(r"NEB-\d{4}", path.read_text()))
        self.assertEqual({code: where for code, where in used.items() if code not in REGISTRY}, {})

    def test_every_kafka_code(self) -> None:
        """If this failed, a response that brokers give would reach callers as a bare number:
        name it in errors/table.py."""
        known = {name: value for name, value in vars(numbers).items() if name.isupper() and name not in HANDLED}
        self.assertEqual({name for name, value in known.items() if value not in BY_KAFKA}, set())

    def test_one_meaning_for_a_kafka_code(self) -> None:
        """If this failed, which exception a response becomes would hang on the order of the table."""
        mapped = [number for entry in REGISTRY.values() for number in entry.kafka]
        self.assertEqual(len(mapped), len(set(mapped)))

    def test_classes_carry_registered_codes(self) -> None:
        """If this failed, an exception would show another cause than its own; roots have none of their own."""
        codes = [cls.code for cls in subclasses(ClientError) if "code" in vars(cls) and cls.code != ClientError.code]
        self.assertEqual(len(codes), len(set(codes)))
        self.assertLessEqual(set(codes), set(REGISTRY))

    def test_page(self) -> None:
        """If this failed, the manual's page of errors would leave one out, or say it twice."""
        titles = [line.split()[1] for line in page().splitlines() if line.startswith("### ")]
        self.assertEqual(sorted(titles), sorted(REGISTRY))

    def test_broken_tables(self) -> None:
        """If this failed, a mistake in the table would drop an entry silently."""
        complete = "NEB-1111 A\n  what: x\n  do: y\n"
        self.assertEqual(list(parse(complete)), ["NEB-1111"])
        for text in (
            complete * 2,
            "NEB-1111 A\n  do: y\n  what: x\n",
            "NEB-1111 A\n",
            "NEB-11 A\n  what: x\n  do: y\n",
        ):
            with self.assertRaises(ValueError):
                parse(text)


class ExceptionTests(SynchronousTestCase):
    """The conversion of a response's error code to a message."""

    def test_text(self) -> None:
        """If this failed, a message would lack the code, the circumstances or the way out."""
        message = str(from_kafka(numbers.NOT_LEADER_OR_FOLLOWER, "stars-3 is led by n3"))
        self.assertTrue(message.startswith("NEB-2107 NotLeader: stars-3 is led by n3. "), message)
        self.assertIn("nebula explain", message)

    def test_unknown_number(self) -> None:
        """If this failed, an error code of a newer broker would be lost."""
        error = from_kafka(12_345, "publishing")
        self.assertEqual((type(error).__name__, error.kafka_code), ("UnknownKafkaError", 12_345))
        self.assertIn("12345", str(error))

    def test_retriable(self) -> None:
        """If this failed, a client would give up on what passes, or repeat what cannot succeed."""
        self.assertTrue(from_kafka(numbers.NOT_COORDINATOR).retriable)
        self.assertFalse(from_kafka(numbers.MESSAGE_TOO_LARGE).retriable)

    def test_retriable_as_in_kafka(self) -> None:
        """If this failed, a client would give up on a response after which Kafka's own clients try again,
        or the other way round."""
        ours = {code.value for code in ErrorCode if from_kafka(code.value).retriable}
        reference = {code.value for code in ErrorCode if code.retriable}
        self.assertEqual(ours ^ reference, set(JOINS_AGAIN))

    def test_find(self) -> None:
        """If this failed, `nebula errors 2107` and `nebula errors notleader` would find nothing."""
        for word in ("NEB-2107", "2107", "NotLeader", "notleader", " neb-2107 "):
            self.assertEqual(getattr(find(word), "code", None), "NEB-2107")
        self.assertIsNone(find("0815"))

    def test_public_names(self) -> None:
        """If this failed, `except nebula.errors.RecordTooLarge` would not be possible."""
        self.assertTrue(issubclass(errors.DeliveryUnknown, DeliveryError))
        self.assertTrue(issubclass(errors.RecordTooLarge, ClientError))

    def test_retriable_without_a_kafka_code(self) -> None:
        """If this failed, a worker would dead-letter records in an outage, or retry an invalid one forever."""
        transient = "ConnectionLost ConnectionRefused ConnectTimeout NodeSilent NoNodeAvailable RegistryUnavailable"
        permanent = "InvalidRecord InvalidArgument UndecodableRecord SchemaRefused ClientClosed TransactionUnknown"
        for names, expected in ((transient, True), (permanent, False)):
            for name in names.split():
                self.assertEqual(getattr(errors, name)().retriable, expected, name)

    def test_every_denial_has_one_class(self) -> None:
        """If this failed, `except NotAuthorised` would miss the denials of one kind of resource."""
        codes = [code for name, code in vars(numbers).items() if name.endswith("_AUTHORIZATION_FAILED")]
        self.assertEqual({type(from_kafka(code)) for code in codes}, {errors.NotAuthorised})


class AdviceTests(SynchronousTestCase):
    """The remedies of errors and the texts of alerts."""

    def test_advice_that_deletes_data_says_so_and_comes_last(self):
        """If this fails, an operator follows the first suggestion, and loses records without having been told."""
        destructive = re.compile(
            r"topic (delete|trim|recreate)|group delete|txn abort|shorte\w+ retention|empty (--)?data", re.I
        )
        count = 0
        for advice in (*(entry.remedy for entry in REGISTRY.values()), *(alert[-1] for alert in ALERTS)):
            *earlier, last = re.split(r"(?<=\.) ", advice)
            self.assertIsNone(destructive.search(" ".join(earlier)), advice)
            if destructive.search(last):
                count += 1
                self.assertTrue(earlier and re.search("deletes|discards", last), advice)
        self.assertGreater(count, 2)
