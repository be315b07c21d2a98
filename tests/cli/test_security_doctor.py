"""The advice of `nebula doctor` while an open cluster is being secured."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.doctor.security import security_finding

TIER = "quick"


def node(stage: int, **more: Any) -> dict[str, Any]:
    """What a node says of itself."""
    usual = {
        "without": [],
        "guarded": False,
        "open_clients": 0,
        "from": [],
        "reached_at": "",
        "accepts": [],
        "waits": {},
    }
    return {"stage": stage, "secret": "s" if stage else None, **usual, **more}


class SecurityDoctorTests(SynchronousTestCase):
    """One sentence, and the next step."""

    def test_each_step(self) -> None:
        """If this failed, somebody who secures a cluster would be told the wrong next step,
        and lock nodes or clients out."""
        half = node(1, without=["n2"])
        for told, status, todo in (
            ({"n1": node(0)}, "ok", None),
            ({"n1": node(0, reached_at="10.0.0.1")}, "warn", "docs/security.md"),
            ({"n1": node(0, guarded=True)}, "warn", "the same secret"),
            ({"n1": half, "n2": node(0)}, "warn", "Restart n2 with --secret-file"),
            ({"n1": half, "n2": node(1, secret="another", without=["n1"])}, "warn", "the same secret file"),
            ({"n1": node(1, without=["n3"]), "n2": node(1, without=["n3"])}, "warn", "nebula members remove n3"),
            ({"n1": node(2), "n2": node(3)}, "warn", "Wait"),
            ({"n1": node(3, open_clients=2, **{"from": ["10.0.0.7"]}), "n2": node(3)}, "warn", "--auth on"),
            ({"n1": node(3, guarded=True), "n2": node(3)}, "warn", "Restart n2 with --auth on"),
            ({"n1": node(3, guarded=True), "n2": node(3, guarded=True)}, "ok", None),
            (
                {"n1": node(3, guarded=True, without=["n2"])},
                "ok",
                None,
            ),  # it is down, and the others insist on the secret
            ({"n1": node(3, accepts=["old"], waits={"n1": "", "n2": "closed"})}, "warn", "nebula members remove n2"),
            ({"n1": node(3, accepts=["old"], waits={"n1": ""})}, "warn", "Wait"),
            ({"n1": node(3, accepts=["new"])}, "warn", "Finish the rotation"),
        ):
            said = security_finding(told)
            self.assertEqual(said[0], status, said)
            self.assertIn(todo or "", said[4] or "", said)

    def test_a_shortened_list_of_clients_says_so(self) -> None:
        """If this failed, an operator would secure the named clients, and lock the others out."""
        said = security_finding({"n1": node(3, open_clients=4, **{"from": list("abc")})})
        self.assertIn("from addresses such as a, b and c are not", said[3])

    def test_one_weak_node_decides_in_any_position(self) -> None:
        """If this failed, a cluster would be called safe although one node is open."""
        secured = node(3, guarded=True)
        for others, weak in (
            (node(0), node(0, reached_at="192.0.2.1")),
            (secured, node(0, guarded=True)),
            (secured, node(2, guarded=True)),
            (secured, node(3)),
            (secured, secured | {"accepts": ["old"]}),
        ):
            for name in "abc":
                self.assertEqual(security_finding(dict.fromkeys("abc", others) | {name: weak}).status, "warn", weak)
