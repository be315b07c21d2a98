"""The arguments of faults, and the verdict and timeline of one run."""

from itertools import islice
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.faults.injector import PendingFault
from nebula.testing.faults.kinds import FaultEvent, FaultNotInjected, FaultTarget, ordinal
from nebula.testing.faults.pytest_runs import _is_wrong_result
from nebula.testing.faults.requests import has_error
from nebula.testing.faults.runs import MAX_EFFECTS, FaultRun, FaultSearch, calls_of
from nebula.testing.faults.search import FaultDraw, FaultSelection, parse_faults
from nebula.testing.faults.traffic import Effect, RunTraffic, SeenRequest
from nebula.wire import errors

TIER = "quick"


def events(faults, at_s=0.0):
    return [FaultEvent(fault, "Produce", 1, at_s, "app") for fault in faults]


class ArgumentTests(SynchronousTestCase):
    def test_invalid_faults(self):
        """If this failed, a mistake would be reported only at the end of the test, or not at all."""
        calls = """
            lose_ack() lose_ack("t",group="g") lose_ack("") lose_ack(5) lose_ack("t",nth=0) lose_ack("t",nth=True)
            lose_ack("t",client=1) pause(-1,"t") pause(601,"t") pause(True,"t") refuse(1,group="g") move_leader("t")
            refuse(1,"t",api="Heartbeat") refuse(1,"t",api="Metadata") delay_request("t",overtaken_by=-1)
            delay_request("t",overtaken_by=1.0)
        """
        for call in calls.split():
            self.assertRaises(ValueError, parse_faults, call)
        for call in ("restart(nth=2)", 'restart(client="c")', "pause(1, nth=2)", 'pause(1, client="c")'):
            self.assertRaisesRegex(ValueError, "exactly one topic", parse_faults, call)
        valid = parse_faults('pause(600, "t"); move_leader("t", client="c")')
        self.assertEqual(calls_of(valid), 'pause(600, "t", nth=1); move_leader("t", client="c", nth=1)')

    def test_invalid_selections(self):
        """If this failed, a misspelled marker would select no fault."""
        for options in ({"kinds": ["x"]}, {"exclude": ["x"]}, *({"max_pause": each} for each in (0, 601, "1"))):
            self.assertRaises(ValueError, FaultSelection, **options)
        self.assertEqual(FaultSelection(max_pause=600).max_pause, 600)

    def test_faults_that_are_not_drawn(self):
        """If this failed, runs would be spent on crashes without a process, fail a fixture, or pause too long."""
        traffic, selection = (
            RunTraffic(),
            FaultSelection(["crash", "fail_publish", "pause"], topics="t", max_pause=0.01),
        )
        traffic.requests = [SeenRequest("Produce", FaultTarget("topic", "t"), "app", frozenset("t"), in_setup=True)]
        draw = FaultDraw("1", traffic, traffic, selection)
        faults = {fault for run in islice(draw, 8) for fault in run}
        self.assertEqual((calls_of(faults), len(draw.untested())), ('pause(0.01, "t", nth=1)', 1))
        draw.note_injected(events(faults))
        self.assertEqual(draw.untested(), [])


class RunTests(SynchronousTestCase):
    def test_errors_that_an_application_may_report(self):
        """If this failed, a hang or an error after a harmless fault would pass."""
        for call, is_excused in (('fail_publish("t")', True), ('pause(0.5, "t")', True), ('pause(0.4, "t")', False)):
            faults = parse_faults(call)
            run = {"drawn": faults, "injected": events(faults), "failure": "an error", "is_reported_error": True}
            self.assertEqual(FaultRun(**run).has_failed, not is_excused)
            for change in ({"drawn": []}, {"injected": []}, {"is_reported_error": False}, {"has_hung": True}):
                self.assertTrue(FaultRun(**run | change).has_failed, change)

    def test_a_long_stall_may_outlast_the_deadline_of_a_test(self):
        """If this failed, a user would look for a bug in a correct application, or be told to wait for a real one."""
        for call, has_hung, is_named in (
            ('pause(7, "t")', 0, True),
            ('pause(7, "t")', 1, False),
            ('lose_ack("t")', 0, False),
        ):
            faults = parse_faults(call)
            run = FaultRun(faults, injected=events(faults), has_hung=has_hung)
            last = FaultSearch(None, 1, 0, FaultSelection()).explain(run)[-1]
            self.assertEqual("own deadline may be too short" in last, is_named)

    def test_stalls_extend_the_deadline(self):
        """If this failed, a pause would count as a hang."""
        self.assertEqual(FaultRun(parse_faults('pause(1, "t")'), parse_faults('pause(2, "t")'), 10).deadline_s, 13)

    def test_a_required_fault_must_happen_in_one_broker(self):
        """If this failed, a replay would pass without its fault, or fail because the test has a second broker."""
        [fault] = parse_faults('lose_ack("t")')
        missed, own = (SimpleNamespace(pending=[PendingFault(fault, by_plugin)]) for by_plugin in (True, False))
        self.assertRaises(FaultNotInjected, FaultRun(injectors={1: missed, 2: missed}).check_required)
        FaultRun(injectors={1: missed, 2: own}).check_required()
        FaultRun([fault], injectors={1: missed}).check_required()

    def test_the_timeline_prefers_duplicates(self):
        """If this failed, routine events would hide the one that explains a failure."""
        run = FaultRun(injected=events(parse_faults('lose_ack("t")'), 0.5), began_s=0)
        texts = "before", *["routine"] * MAX_EFFECTS, "again"
        run.traffic.effects = [Effect(at_s, "app", text, text == "again") for at_s, text in enumerate(texts)]
        *lines, last = run.timeline()
        self.assertEqual(([line.split()[-1] for line in lines], last), (["lost", *texts[2:]], "  and 1 more events"))
        self.assertEqual(list(map(ordinal, (3, 11, 21, 112))), ["3rd", "11th", "21st", "112th"])

    def test_a_refused_acknowledgement_is_an_error(self):
        """If this failed, `lose_ack` would be spent on a ShareFetch that has accepted nothing."""
        rows = [{"error_code": errors.NONE}, {"acknowledge_error_code": errors.INVALID_RECORD_STATE}]
        self.assertEqual((has_error({"partitions": rows[:1]}), has_error({"partitions": rows})), (False, True))

    def test_each_of_several_faults_counts(self):
        """If this failed, faults that were missed together would pass, or a second fault would void an excuse."""
        faults = parse_faults('lose_ack("t"); pause(1, "t")')
        first, second = (PendingFault(fault, by_plugin=True) for fault in faults)
        self.assertRaises(
            FaultNotInjected, FaultRun(injectors={1: SimpleNamespace(pending=[first, second])}).check_required
        )
        FaultRun(injectors={1: SimpleNamespace(pending=[first]), 2: SimpleNamespace(pending=[second])}).check_required()
        self.assertFalse(FaultRun(faults, injected=events(faults), failure="a", is_reported_error=True).has_failed)

    def test_only_a_long_stall_excuses_an_expired_wait(self):
        """If this failed, a test that waits needlessly for a lost record would pass."""
        for seconds, is_wrong in ((0.4, True), (0.5, False)):
            run = FaultRun(parse_faults(f'fail_publish("t"); pause({seconds}, "t")'))
            self.assertEqual(_is_wrong_result(None, run, TimeoutError()), is_wrong)
