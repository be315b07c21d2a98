"""The types of the console's API, and the manual's page that is made of them."""

import re
from typing import get_type_hints

from twisted.trial.unittest import SynchronousTestCase

from generators.console_api_page import page, queries
from nebula.broker.admin.responses.groups import ConsumerGroupRow
from tests.broker.http.responses import misfits

TIER = "quick"

ROW = {
    "group": "g", "state": "Stable", "generation": 1, "topics": ["t"], "coordinator": "n1", "lag": None, "seconds": 1,
    "trouble": None, "protocol": "classic", "trend": "rising", "caught_up_in_s": None, "partitions": 3, "members": 2,
    "held_up": False, "topics_incomplete": None, "dead_letters": 0, "paused": False,
}  # fmt: skip


class AnswerTests(SynchronousTestCase):
    """The page and what checks answers."""

    def test_the_page(self) -> None:
        """If this fails, the manual does not build, lacks a path, or the type of a field leads nowhere."""
        text = page()
        self.assertEqual([path for path, _answer, _takes in queries() if f"\n### GET {path}\n" not in text], [])
        heads = {
            re.sub(r"[^\w -]", "", head.lower()).replace(" ", "-") for head in re.findall(r"^#+ (.*)$", text, re.M)
        }
        self.assertEqual(set(re.findall(r"\]\(#([^)]+)\)", text)) - heads, set())

    def test_mismatches_are_detected(self) -> None:
        """If this fails, the tests of all answers pass, whatever the responses have."""
        self.assertEqual(misfits(ConsumerGroupRow, ROW, "row"), [])
        for name, value in {
            "trend": "up",
            "lag": "1",
            "members": True,
            "topics": [1],
            "state": None,
            "other": 1,
        }.items():
            self.assertEqual(len(misfits(ConsumerGroupRow, ROW | {name: value}, "row")), 1, name)
        for name in get_type_hints(ConsumerGroupRow):
            less = {key: value for key, value in ROW.items() if key != name}
            self.assertEqual(misfits(ConsumerGroupRow, less, "row"), [f"row.{name} is missing"])
