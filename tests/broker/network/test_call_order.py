"""The numbers of calls between nodes, under any order of deliveries and restarts."""

import json
from itertools import count

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, rule, run_state_machine_as_test
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.network.call_order import MAX_ENTRIES, CallOrder, LateCall, ProcessStamp
from nebula.broker.network.hello_order import numbered
from nebula.model import DecodeError
from tests.support.tiers import in_tier

TIER = "quick"

RUNS = count()


class Process:
    def __init__(self, node):
        run = f"run {next(RUNS)}"
        self.hello = numbered(lambda: {"node": node, "run": run})
        self.order = CallOrder(self.hello)

    def stamp(self):
        return ProcessStamp.of(self.hello())


class Deliveries(RuleBasedStateMachine):
    """A call is executed if and only if it is for this process,
    and was sent after every call that the process has executed."""

    calls = Bundle("calls")

    def __init__(self):
        super().__init__()
        self.sent = 0
        self.restart_receiver()
        self.restart_caller()

    @rule()
    def restart_receiver(self):
        self.receiver, self.executed = Process("n2"), 0

    @rule()
    def restart_caller(self):
        self.caller, self.seen = Process("n1"), []
        self.exchange_statuses()

    @rule()
    def exchange_statuses(self):
        self.seen.append((self.receiver, self.receiver.stamp()))

    @rule(target=calls, choice=st.integers(0, 100))
    def send(self, choice):
        """Each path has the stamp that last arrived on it, so a call can use an older one than its predecessor."""
        receiver, stamp = self.seen[choice % len(self.seen)]
        self.sent += 1
        return receiver, self.sent, json.dumps(self.caller.order.wrap(stamp, "method", self.sent))

    @rule(call=calls)
    def deliver_twice(self, call):
        self.deliver(call)
        self.deliver(call)

    @rule(call=calls)
    def deliver(self, call):
        receiver, position, text = call
        try:
            executed = self.receiver.order.unwrap(json.loads(text))
        except LateCall:
            executed = None
        assert executed == (("method", position) if receiver is self.receiver and position > self.executed else None)
        self.executed = position if executed else self.executed


class CallOrderTests(SynchronousTestCase):
    @in_tier("gate")
    def test_only_late_and_repeated_calls_are_refused(self):
        """If this failed, a late call would be executed, or the calls of a restarted node would be refused."""
        run_state_machine_as_test(Deliveries)

    def test_only_late_and_repeated_calls_are_refused_in_few_examples(self) -> None:
        """If this failed, a late call would be executed, or the calls of a restarted node would be refused."""
        run_state_machine_as_test(Deliveries, settings=settings(max_examples=10, stateful_step_count=25))

    def test_a_path_with_an_older_stamp_continues_the_numbers(self):
        """If this failed, all calls would be refused after a cut link is repaired:
        its hello is older than the relayed statuses."""
        caller, receiver = Process("n1"), Process("n2")
        direct, relayed = receiver.stamp(), receiver.stamp()
        for stamp in (direct, relayed, direct):
            self.assertEqual(receiver.order.unwrap(caller.order.wrap(stamp, "method", 1)), ("method", 1))

    def test_callers_are_independent_and_bounded(self):
        """If this failed, one node's calls would make another's late,
        or a flood of names would evict a running node."""
        receiver, steady = Process("n2"), Process("n1")
        for number in range(MAX_ENTRIES + 2):
            call = steady.order.wrap(receiver.stamp(), "method", None)
            receiver.order.unwrap(Process(f"guest {number}").order.wrap(receiver.stamp(), "method", None))
            receiver.order.unwrap(call)
        self.assertRaises(LateCall, receiver.order.unwrap, call)
        self.assertEqual(len(receiver.order._executed), MAX_ENTRIES)

    def test_a_malformed_call_gets_an_error(self):
        """If this failed, a peer's invalid request would leave a traceback,
        or a number that no later call can be compared with."""
        receiver = Process("n2")
        for wrapped in (None, [], ["n1", receiver.stamp().run, "1", 1, "method", None]):
            self.assertRaises(DecodeError, receiver.order.unwrap, wrapped)

    def test_repeats_and_calls_of_earlier_processes(self):
        """If this failed, a call would be executed twice, or after a later one."""
        caller, receiver = Process("n1"), Process("n2")
        first, second, third = (caller.order.wrap(receiver.stamp(), "method", None) for _ in range(3))
        self.assertRaises(LateCall, Process("n2").order.unwrap, first)
        receiver.order.unwrap(second)
        for late in (first, second):
            self.assertRaises(LateCall, receiver.order.unwrap, late)
        receiver.order.unwrap(Process("n1").order.wrap(receiver.stamp(), "method", None))
        self.assertRaises(LateCall, receiver.order.unwrap, third)
