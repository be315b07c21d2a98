"""The findings that `nebula doctor` derives from the nodes' reports."""

from itertools import count
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

from twisted.internet.task import Clock
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.doctor import diagnosis
from nebula.cli.doctor.command import summary
from nebula.cli.doctor.diagnosis import consistent, lasting, settled_report
from nebula.cli.doctor.findings import Finding
from nebula.cli.doctor.node_checks import _fast_path, _ready, _unreachable
from nebula.client import NebulaClient
from nebula.errors import AuthenticationFailed, ServerError
from nebula.errors.client import CertificateRefused, ConnectionRefused, NodeSilent
from nebula.operations import reports
from nebula.testing.processes import eventually
from tests.cli.live import Live
from tests.support.tiers import in_tier

TIER = "quick"


def told(status: str, *states: str) -> dict[str, Any]:
    """A look at the cluster."""
    return {"verdict": {"status": status}, "nodes": [{"id": n, "state": state} for n, state in enumerate(states)]}


class SafeToStopTests(SynchronousTestCase):
    """The checks of the nodes follow the report, and may wait ten seconds for a node whose link has just failed."""

    def safe(self, verdict, checks_s, later):
        """The nodes that are called safe to stop. Until the last check ends, the reports say that of n1 and n2."""
        clock, ends = Clock(), []

        def report(_client=None):
            safe = later() if ends and clock.seconds() == ends[-1] else ("n1", "n2")
            nodes = [{"id": n, "node": f"n{n}", "state": "up", "may_stop": f"n{n}" in safe} for n in (1, 2, 3)]
            return {"verdict": {"status": verdict}, "nodes": nodes}

        def findings(_client, report, *_rest):
            clock.advance(checks_s)
            ends.append(clock.seconds())
            yield Finding(verdict, "cluster", None, "")
            yield Finding("bad", "ready", "n3", "n1 does not respond")
            yield from (Finding("ok", "stopping", row["node"], "") for row in report["nodes"] if row["may_stop"])

        self.patch(diagnosis, "time", SimpleNamespace(monotonic=clock.seconds, sleep=clock.advance))
        self.patch(diagnosis, "settled_report", lambda fetch, _silent: fetch())
        self.patch(diagnosis, "cluster_report", report)
        self.patch(diagnosis, "cluster_findings", findings)
        found = diagnosis._check_nodes(Mock(nodes=list), report())
        return [each.node for each in found if (each.check, each.status) == ("stopping", "ok")]

    def test_an_old_report_calls_no_node_safe(self) -> None:
        """If this failed, `doctor` would name a failed link, and yet call a needed node safe to stop."""
        for verdict in ("ok", "warn", "bad"):
            self.assertEqual(self.safe(verdict, 10, lambda: ["n2", "n3"]), ["n2"], verdict)
            self.assertEqual(self.safe(verdict, 10, Mock(side_effect=NodeSilent("no response"))), [], verdict)

    def test_a_current_report_suffices(self) -> None:
        self.assertEqual(self.safe("warn", 0, list), ["n1", "n2"])


class ReporterTests(SynchronousTestCase):
    """Whose view of the cluster is shown."""

    def reporter(self, views, listening=(1, 2, 3)):
        """The node whose report is used if n1 responds first. `views` has the nodes that each one reaches."""

        def report(_path, node=None, timeout=None):
            node = node or 1
            if views[node] is None:
                return None
            rows = [{"id": n, "node": f"n{n}", "state": "up" if n in views[node] else "away"} for n in (1, 2, 3)]
            return {"seen_from": f"n{node}", "nodes": rows}

        self.patch(reports, "_is_listening", lambda address: address[1] in listening)
        nodes = [SimpleNamespace(id=n, host="", port=n) for n in (1, 2, 3)]
        return reports.cluster_report(SimpleNamespace(report=report, nodes=lambda: nodes))["seen_from"]

    def test_an_isolated_node_does_not_speak_for_the_cluster(self) -> None:
        """If this failed, `doctor` would blame the two nodes that work, and report an outage."""
        self.assertIn(self.reporter({1: [1], 2: [2, 3], 3: [2, 3]}), ("n2", "n3"))

    def test_a_node_that_fails_after_the_verdict_contradicts_it(self) -> None:
        """If this failed, `doctor` would wait ten seconds for a node that has just hung,
        and then say that everything works."""
        for error, status in ((NodeSilent("no response"), "warn"), (ServerError("no report"), "ok")):
            ready = _ready(Mock(report=Mock(side_effect=error)), {"id": 1, "node": "n1"})
            self.assertEqual(consistent([Finding("ok", "cluster", None, "Everything works."), ready])[0].status, status)

    def test_the_first_report_stays_without_a_better_one(self) -> None:
        """If this failed, `doctor` would wait for stopped nodes, or have no report when no majority exists."""
        self.assertEqual(self.reporter({1: [1]}, listening=[1]), "n1")
        self.assertEqual(self.reporter({1: [1], 2: [2], 3: [3]}), "n1")
        self.assertEqual(self.reporter({1: [1, 2]}), "n1")

    def test_nodes_of_the_first_release(self) -> None:
        """If this failed, commands would end with a traceback during an upgrade from the first release."""
        self.assertEqual(self.reporter({1: [1], 2: None, 3: None}), "n1")


class SteadyTests(SynchronousTestCase):
    """When trouble is believed."""

    def looks(self, *answers: Any, silent: tuple[int, ...] = ()) -> tuple[Any, int]:
        """What is believed after these answers, and how many were needed."""
        left = list(answers)
        found = settled_report(lambda: left.pop(0), silent, lambda _seconds: None)
        return found["verdict"]["status"], len(answers) - len(left)

    def test_a_follower_that_is_late_for_a_moment(self) -> None:
        """Broken: `doctor` cries wolf while records are published, and ends with 10 in every seventh run."""
        self.assertEqual(self.looks(told("warn", "up"), told("ok", "up"), told("ok", "up")), ("ok", 2))

    def test_what_lasts(self) -> None:
        """Broken: trouble that lasts is hidden, or the death of a node is told late."""
        self.assertEqual(self.looks(*[told("warn", "up")] * 4), ("warn", 3))
        self.assertEqual(self.looks(*[told("warn", "up", "away")] * 4), ("warn", 1))

    def test_an_election(self) -> None:
        """Broken: right after a node's death `doctor` says that nothing can be published, which is over in a moment."""
        self.assertEqual(self.looks(told("bad", "up", "away"), told("warn", "up", "away")), ("warn", 2))

    def test_a_node_that_has_just_gone(self) -> None:
        """Broken: for three seconds after a death, `doctor` blames the dead node's advertised address."""
        answers = told("ok", "up", "up"), told("ok", "up", "up"), told("warn", "up", "away")
        self.assertEqual(self.looks(*answers, silent=(1,)), ("warn", 3))

    def test_a_certificate_that_has_ended(self) -> None:
        """Broken: whoever is woken by it is told to look for an authority."""
        refused = CertificateRefused("127.0.0.1:7002: certificate has expired")
        for advice in (str(refused), _unreachable("n2", refused).do):
            self.assertIn("Replace the certificate file", advice)

    def test_troubles(self) -> None:
        """Broken: a trouble is said twice, is hidden while a node is away,
        or a thousand of one kind bury the others."""
        clock = Finding("warn", "clock", None, "The clock is wrong.", "Set it.")
        first = clock._replace(check="cluster", includes=(clock,))
        groups = [Finding("warn", "group", None, f"g{number} stands still.", "Start it.") for number in range(9)]
        lines = list(summary([first, clock, *groups, Finding("bad", "runs", "n2", "does not run")]))
        self.assertEqual(
            lines[1:],
            ["Do: set it.", *(f"group: g{n} stands still. Start it." for n in range(5)), "Details: nebula doctor -v"],
        )

    def test_control_characters(self) -> None:
        """If this failed, a group's name could send escape sequences and false lines to an operator's terminal."""
        held = Finding("warn", "group", None, "The group a\x1b[2J\nb is held up.", "See a\x1b[2J\nb.")
        lines = list(summary([Finding("ok", "cluster", None, "Everything works."), held]))
        self.assertEqual(lines[1:], [r"group: The group a\x1b[2J\nb is held up. See a\x1b[2J\nb."])

    def test_while_it_changes(self) -> None:
        """Broken: `doctor` says that everything works, and below it that partitions have no leader."""
        well, bad = Finding("ok", "cluster", None, "Everything works."), Finding("bad", "ready", "n1", "no leader: a-0")
        self.assertEqual(consistent([well]), [well])
        self.assertIn("The cluster's state is changing", next(summary(consistent([well, bad]))))
        self.assertEqual(consistent([well, bad, Finding("ok", "stopping", "n2", "safe")])[2].status, "unknown")

    def test_what_does_not_pass(self) -> None:
        """Broken: whoever has to correct a setting is told to ask again in some seconds, for ever."""
        well, ready = (
            Finding("ok", "cluster", None, "Everything works."),
            Finding("bad", "ready", "n1", "no leader: a-0"),
        )
        refused = _unreachable("n2", CertificateRefused("127.0.0.1:7002: unable to get local issuer certificate"))
        found = list(summary(lasting([well, refused], [well, refused])))
        self.assertIn("The cluster has quorum, but n2 needs attention.", found[0])
        self.assertIn("set NEBULA_CA to a file with the CA certificate that signed the certificate of n2.", found[1])
        self.assertNotIn("advertise", " ".join(found))
        self.assertIn("--advertise", _unreachable("n2", ConnectionRefused("nothing listens there")).text)
        for other in (AuthenticationFailed("locked out"), ServerError("a bug")):
            self.assertNotIn("advertise", str(_unreachable("n2", other)))
        self.assertIn("The cluster's state is changing", next(summary(lasting([well, ready], [well, refused]))))
        self.assertEqual(lasting([well, ready], [well]), [well])

    def test_one_cause(self) -> None:
        """Broken: one dead node is three faults in a list, and cause and effects are mixed."""
        findings = [
            Finding("warn", "cluster", None, "One more failure would stop writes: n1 is unreachable.", "Start n1."),
            Finding("bad", "runs", "n1", "does not run"),
            Finding("ok", "runs", "n2", "127.0.0.1:7002"),
        ]
        self.assertEqual(
            list(summary(findings))[1:],
            ["Do: start n1.", "Details: nebula doctor -v"],
        )

    def test_the_fast_path(self) -> None:
        """If this failed, a cluster that is slow because nothing was compiled would not say so,
        or one that is meant to be would nag."""
        well = Finding("ok", "cluster", None, "Everything works.")

        def said(status: str, disabled: bool = False):
            facts = {"fast_path": status, "fast_path_disabled": disabled}
            rows = [_fast_path({"node": name, **facts}) for name in ("n1", "n2")]
            return list(summary([well, *rows]))[1:]

        for status in ("off: no C compiler was there", "on, but not for TLS connections: x"):
            self.assertEqual(said(status), [f"fast path is {status}"])
        self.assertEqual(said("off: the setting fast_path=false", disabled=True), [])
        self.assertEqual(said("on"), [])

    def test_sentences(self) -> None:
        """Broken: a line of what is wrong has a full stop twice."""
        findings = [
            Finding("warn", "cluster", None, "Everything works."),
            Finding("warn", "upgrade", None, "An upgrade is not finished.", "Finalize it with `nebula upgrade`."),
        ]
        line = "upgrade: An upgrade is not finished. Finalize it with `nebula upgrade`."
        self.assertIn(line, list(summary(findings)))


@in_tier("gate")
class DoctorTests(Live):
    """Three nodes, of which one goes away."""

    async def test_a_node_goes(self) -> None:
        """Broken: nobody learns in a sentence which node is missing, what it means, and what to do."""
        await self.good("topic", "create", "orders")
        ran = await self.until("Everything works. The cluster can tolerate the failure of any one node.", "doctor")
        self.assertEqual(ran.code, 0)
        await self.settled(lambda rows: all(row["status"] in ("ok", "unknown") for row in rows), "doctor")
        await self.cluster.nodes.pop("n1").stopService()
        await self.until("Do: start n1.", "doctor")  # only a dial that is refused shows that its process has ended
        ran = await self.until("One more failure would stop writes", "doctor")
        self.assertEqual(ran.code, 10)
        self.assertRegex(
            ran.out,
            "One more failure would stop writes: n1 is unreachable.*\nDo: start n1. Do not stop another node.",
        )
        rows = await self.settled(
            lambda rows: [row["node"] for row in rows if row["status"] == "bad"] == ["n1"], "doctor"
        )
        ours = f"fast path is {self.cluster.nodes['n2'].fast_path_status}"
        self.assertEqual([row["text"] for row in rows if row["check"] == "kernel"], [ours, ours])
        self.assertIn("BAD", (await self.ran("doctor", "-v")).out)
        await self.until("One more failure would stop writes", "explain", "orders-0")
        with NebulaClient(self.cluster.bootstrap) as client:

            def is_reported() -> bool:  # the client may ask another node than `explain` did
                return [row["in_sync"] for row in client.report("raft?topic=orders&partition=0")["rows"]] == [
                    ["n2", "n3"]
                ]

            await deferToThread(eventually, "n1 has left the ISR", is_reported)
        await self.good("topic", "alter", "orders", "-c", "min.insync.replicas=3")
        await self.until("Too few replicas are in sync to accept writes", "explain", "orders-0")

    async def test_any_report_may_be_missing(self) -> None:
        """The first release has no reports. If this failed, a command would end with a traceback during an upgrade,
        if it asked an upgraded node first and another one later."""
        await self.until("Everything works.", "doctor")
        fetch, numbers, missing = NebulaClient.report, count(), 0

        def report(client, *arguments, **options):
            return None if next(numbers) == missing else fetch(client, *arguments, **options)

        self.patch(NebulaClient, "report", report)
        for command, statuses in ((["doctor"], (0, 10)), (["raft", "--all"], (0, 1))):
            for missing in count():
                numbers = count()
                self.assertIn((await self.ran(*command)).code, statuses)
                if next(numbers) <= missing:
                    break
            self.assertGreater(missing, 1)

    async def test_a_topic_that_waits_for_its_restore(self) -> None:
        """Broken: a topic refuses all publishes, and `doctor` and `explain` say that all is well;
        or their way out does not work."""
        await self.good("topic", "create", "copy", "-c", "nebula.restoring=true")
        ran = await self.until("The topic copy accepts no records until its restore is finished.", "doctor")
        self.assertEqual(ran.code, 10)
        for name in ("copy", "copy-0"):
            said = (await self.ran("explain", name)).out
            self.assertEqual(("restore" in said, "healthy" in said), (True, False), said)
        await self.good(*ran.out.partition("restored so far, run `nebula ")[2].partition("`")[0].split(), "--yes")
        await self.until("Everything works.", "doctor")
