"""The origin of a dead letter, and whether its writers may send it there."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.records.letters import (
    BROKER_PREFIX,
    CLIENT_PREFIX,
    TopicRule,
    WriterAccess,
    access_of_writers,
    origin_of,
    topic_name_part,
    untrusted_text,
)

TIER = "quick"


def rules(*texts):
    """ACLs from texts like "+ann write" and "-ann read 10.0.0.1"."""
    rows = ([*text.split(), "*"][:3] for text in texts)
    return [TopicRule(f"User:{name[1:]}", host, operation, name[0] == "+") for name, operation, host in rows]


def headers(prefix, **fields):
    return [
        (prefix + name, value) for name, value in {"topic": b"t", "partition": b"1", "offset": b"7", **fields}.items()
    ]


class LetterTests(SynchronousTestCase):
    def test_the_access_of_writers(self):
        """If this failed, a resend would write a topic for a user who may not write it."""
        for of_letters, of_target, expected in (
            ([], [], "WRITE"),
            (["+ann read"], [], "WRITE"),
            (["+ann write", "-ann all"], [], "WRITE"),
            (["+ann write"], ["+ann write"], "WRITE"),
            (["+ann write"], ["+* all"], "WRITE"),
            (["+ann write h1"], ["+ann write"], "WRITE"),
            (["+ann write"], ["+ann read"], "READ"),
            (["+ann write", "+bob write"], ["+ann read", "+bob write"], "READ"),
            (["+* write"], ["+* all", "-bob write"], "READ"),
            (["+ann write"], [], "NONE"),
            (["+ann all"], ["+bob all"], "NONE"),
            (["+* write"], ["+ann all"], "NONE"),
            (["+ann write"], ["+ann all h1"], "NONE"),
            (["+ann write"], ["+ann all", "-ann all h1"], "NONE"),
            (["+ann write", "+bob write"], ["+ann read"], "NONE"),
        ):
            self.assertEqual(
                access_of_writers(rules(*of_letters), rules(*of_target)).name, expected, (of_letters, of_target)
            )

    def test_the_last_origin_counts(self):
        """If this failed, a letter would go back to the wrong topic, or without its own headers."""
        earlier = [("own", b"1"), *headers(CLIENT_PREFIX, topic=b"first")]
        self.assertEqual(origin_of(b"k", b"v", earlier + headers(CLIENT_PREFIX)), ("t", 1, b"k", earlier, 7, True))
        self.assertEqual(
            origin_of(b"k", b"v", earlier + headers(BROKER_PREFIX)), ("t", 1, b"k", tuple(earlier), 7, True)
        )
        for invalid in ([], headers(BROKER_PREFIX, partition=b"-1"), headers(BROKER_PREFIX, offset=b"9" * 19)):
            self.assertIsNone(origin_of(b"k", b"v", invalid))

    def test_whether_a_letter_has_the_record(self):
        """If this failed, an empty record would be sent back in place of the original."""
        for key, value, own, expected in (
            (None, None, [], False),
            (b"g:t:1:7", b"", [], False),
            (b"", None, [], True),
            (None, b"v", [], True),
            (None, None, [("h", None)], True),
        ):
            self.assertEqual(origin_of(key, value, own + headers(BROKER_PREFIX, group=b"g")).has_copy, expected)

    def test_topic_names_stay_distinct(self):
        """If this failed, two groups would share a dead letter topic."""
        names = [topic_name_part(name, 20) for name in ("x" * 20, "x" * 21, "x" * 22, "a b", "a/b", "a-b")]
        self.assertEqual((names[0], len(set(names)), max(map(len, names))), ("x" * 20, 6, 20))

    def test_the_advice_skips_one_letter(self):
        """If this failed, the printed command would skip a genuine letter, or none."""
        self.assertRegex(untrusted_text("dlq", 2, 7, "t", WriterAccess.NONE), "-t dlq -p 2 --to 8$")

    def test_only_the_named_user_and_operation_count(self):
        """If this failed, DESCRIBE, or the ACL of a user or host with a similar name, would permit a resend."""
        for rule in ("+ann describe", "+an all", "+anna all", "+ann all h", "+ann all h10"):
            self.assertIs(access_of_writers(rules("+ann write h1"), rules(rule)), WriterAccess.NONE, rule)
