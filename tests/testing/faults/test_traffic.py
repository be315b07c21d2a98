"""The record of a run's requests: the test's own requests, and their entries in the timeline."""

from nebula.testing.faults.traffic import RunTraffic
from tests.testing.faults.manual_node import InjectorCase

TIER = "quick"


class TrafficTests(InjectorCase):
    def setUp(self):
        super().setUp()
        self.node.create("u")
        self.start_coordinator()
        self.traffic = self.injector.traffic = RunTraffic()

    def roles(self):
        return [self.traffic.role_in_test(request) for request in self.traffic.requests]

    def test_input_and_output_of_the_test(self):
        """If this failed, the test's own requests would get faults, or the application's would get none."""
        self.produce("a", client="test")
        self.fetch()
        self.produce("b", "u")
        self.fetch(topic="u", client="test")
        self.assertEqual(self.roles(), ["", "", "", "the test reads the output"])
        self.commit(1)
        self.assertEqual(self.roles(), ["the test's input", "", "", "the test reads the output", ""])
        self.assertEqual(self.traffic.requests[-1].topics, {"t"})

    def test_an_application_writes_no_input(self):
        """If this failed, a process under test that publishes first would be spared."""
        self.add_application()
        self.traffic.in_setup = True
        self.produce("a")
        self.commit(1)
        self.assertEqual(self.roles(), ["", ""])
        self.assertEqual(
            {(request.from_application, request.in_setup) for request in self.traffic.requests}, {(True, True)}
        )

    def test_effects(self):
        """If this failed, the timeline would omit the duplicate that explains a failure, or invent one."""
        member = self.join()
        for letter in "aba":
            self.produce(letter)
        self.produce("b", acks=7)
        self.produce("a", "u", acks=0)
        for offset in (0, 1, 2):
            self.fetch(offset)
            self.fetch(topic="u")
        self.commit(3, "stranger", 1)
        for _ in range(2):
            self.commit(3, **member)
        for _ in range(2):
            self.call("LeaveGroup", 2, group_id="g", member_id=member["member_id"])
        expected = [
            "a member joined group g",
            "the records at offset 0 of t-0 were stored again, at offset 2",
            "offsets 1 to 2 of t-0 were delivered again",
            "offset 2 of t-0 was delivered again",
            "the commit of offset 3 of t-0 was rejected",
            "the commit of offset 3 of t-0 was stored",
            "a member left group g",
        ]
        self.assertEqual([effect.text for effect in self.traffic.effects], expected)
        self.assertEqual(
            [effect.text for effect in self.traffic.effects if effect.is_duplicate],
            [text for text in expected if "again" in text],
        )
        self.assertEqual(
            {request.topics for request in self.traffic.requests if request.target.name == "g"}, {frozenset("t")}
        )
