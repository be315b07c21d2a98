"""The number of jobs requested from each leader, and the isolation of a job that was involved in a crash."""

from math import inf

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.jobs.queue.scheduler import DRAIN_S, PROBE_S, TURN_S, JobScheduler, JobSlots
from nebula.client.core.jobs.queue.session import ALONE, PATIENCE_S, SKIPS_LAST_TRIES, WITH_OTHERS, JobSession
from tests.client.world import World

TIER = "quick"


class RecordingFetcher:
    """A queue with one leader for each value of `had_jobs`."""

    def __init__(self, *had_jobs):
        self.closed, self.is_idle, self.active, self.fetches = False, True, {}, []
        self.waiting, self.can_return_jobs = set(), False
        self.sessions = self.readable = [JobSession(self, leader) for leader in range(len(had_jobs))]
        for session, value in zip(self.readable, had_jobs, strict=True):
            session.had_jobs = value

    @property
    def requested(self):
        return sum(each.requested for each in self.readable)

    def fetch(self, session, jobs, wait_s, last_tries):
        session.requested, session.fetching = jobs, True
        self.fetches.append((session.leader, jobs, wait_s, last_tries))

    def send_before_fetch(self):
        pass

    send_after_fetch = send_before_fetch


class SlotTests(SynchronousTestCase):
    def fetches(self, fetcher, capacity, now=0.0):
        JobSlots(lambda: capacity).start_fetches([fetcher], now, WITH_OTHERS)
        return [fetch[:3] for fetch in fetcher.fetches]

    def test_division_of_free_handlers(self):
        """If this failed, a worker would lock jobs that it cannot start, or wait at one leader for too long."""
        for had_jobs, capacity, expected in (
            ([True], 0, []),
            ([True, True], 5, [(0, 3, 0), (1, 2, 0)]),
            ([False, True], 5, [(0, 1, 0), (1, 4, 0)]),
            ([False], 5, [(0, 5, inf)]),
            ([False, None], 2, [(0, 1, inf), (1, 1, inf)]),
            ([False, False], 1, [(0, 1, PROBE_S)]),
        ):
            self.assertEqual(self.fetches(RecordingFetcher(*had_jobs), capacity), expected)

    def test_fetches_in_flight_use_capacity(self):
        """If this failed, two leaders would be promised the same handlers."""
        fetcher = RecordingFetcher(True, True)
        fetcher.readable[0].requested, fetcher.readable[0].fetching = 3, True
        self.assertEqual(self.fetches(fetcher, 5), [(1, 2, 0)])

    def test_worker_with_locks_waits_briefly(self):
        """If this failed, acknowledgements would wait behind a long fetch."""
        fetcher = RecordingFetcher(False)
        fetcher.is_idle = False
        self.assertEqual(self.fetches(fetcher, 1), [(0, 1, PROBE_S)])

    def test_leaders_take_turns(self):
        """If this failed, a busy leader would starve the others, or an empty one would be polled without a pause."""
        for now, leader in ((PROBE_S, 1), (PROBE_S / 2, 0)):
            fetcher = RecordingFetcher(True, False)
            fetcher.readable[0].fetched_at, fetcher.readable[1].fetched_at = 0.01, 0.0
            self.assertEqual(self.fetches(fetcher, 1, now), [(leader, 1, 0)])

    def test_waiting_reserves_no_handler(self):
        """If this failed, an idle worker would ask its leaders in turn, or a busy one would acquire more jobs."""
        for had_jobs, capacity, expected in (
            ([False, None, False], 1, [(0, 1, inf), (1, 1, inf), (2, 1, inf)]),
            ([False, True], 5, [(0, 1, inf), (1, 5, 0)]),
            ([False, False], 0, []),
        ):
            (fetcher := RecordingFetcher(*had_jobs)).can_return_jobs = True
            self.assertEqual(self.fetches(fetcher, capacity), expected)

    def test_silent_leader(self):
        """If this failed, a leader that hangs would keep the handlers from the jobs of the others."""
        for now, expected in ((PATIENCE_S / 2, []), (PATIENCE_S, [(1, 1, 0)])):
            (fetcher := RecordingFetcher(True, True)).can_return_jobs = True
            fetcher.readable[0].requested, fetcher.readable[0].fetching = 1, True
            self.assertEqual(self.fetches(fetcher, 1, now), expected)

    def test_leaders_with_backlogs(self):
        """If this failed, short jobs would need a request at each leader, or one leader would starve the other."""
        fetcher, slots = RecordingFetcher(True, True), JobSlots(lambda: 8)
        for now in (0.0, TURN_S / 2, TURN_S):
            for session in fetcher.readable:
                session.has_backlog, session.requested, session.fetching = True, 0, False
            slots.start_fetches([fetcher], now, WITH_OTHERS)
            fetcher.readable[0].fetched_at = now
        self.assertEqual([fetch[:2] for fetch in fetcher.fetches], [(0, 8), (0, 8), (1, 8)])


class IsolationTests(SynchronousTestCase):
    """Two workers of one client. The leader of the first has a job that must run alone."""

    PROBING, TAKING, NOTHING = ([(0, WITH_OTHERS)], []), ([(1, ALONE)], []), ([], [])
    SKIPPING, USUAL = ([(2, SKIPS_LAST_TRIES)],) * 2, ([(2, WITH_OTHERS)],) * 2

    def setUp(self):
        self.world, self.capacity = World(1), 2
        self.scheduler = JobScheduler(self.world.core.cluster)
        self.own, self.other = self.fetchers = RecordingFetcher(True), RecordingFetcher(True)
        self.scheduler.workers = {JobSlots(lambda: self.capacity): [self.own], JobSlots(lambda: 2): [self.other]}
        (self.session,) = self.own.readable
        self.session.last_try = True

    def step(self, seconds=0.0, responds=True):
        """The size and mode of each worker's next fetches."""
        for fetcher in self.fetchers:
            fetcher.fetches = []
            if responds:
                fetcher.readable[0].requested, fetcher.readable[0].fetching = 0, False
        self.world.loop.now += seconds
        self.scheduler.pump_soon()
        self.world.run(0)
        self.assertEqual(self.world.bugs, [])
        return tuple([fetch[1::2] for fetch in fetcher.fetches] for fetcher in self.fetchers)

    def test_waits_for_all_other_work(self):
        """If this failed, a crash would also hit a job that is running, unacknowledged or being fetched."""
        for name, value in (("active", {0: "job"}), ("is_idle", False), ("requested", 1)):
            self.setUp()
            setattr(self.other.readable[0] if name == "requested" else self.other, name, value)
            self.assertEqual(self.step(responds=False), self.PROBING, name)

    def test_one_request_per_session(self):
        """If this failed, a session would get a second request while one is in flight."""
        self.session.fetching = True
        self.assertEqual(self.step(responds=False), self.NOTHING)

    def test_no_fetch_until_the_job_has_ended(self):
        """If this failed, other jobs would start beside it, or never again."""
        self.assertEqual(self.step(), self.TAKING)
        self.session.last_try = False
        self.assertEqual(self.step(responds=False), self.NOTHING)
        self.session.has_last_try, self.own.active = True, {0: "job"}
        self.assertEqual(self.step(), self.NOTHING)
        self.own.active = {}
        self.assertEqual(self.step(), self.USUAL)

    def test_ordinary_job_in_its_place(self):
        """If this failed, a healthy job would run alone because another worker was faster."""
        self.step()
        self.session.last_try, self.own.active = False, {0: "job"}
        self.assertEqual(self.step(), self.USUAL)

    def test_closed_or_full_worker_holds_back_no_other(self):
        """If this failed, all queues would wait for a job that the client cannot take."""
        self.capacity = 0
        self.assertEqual(self.step(), ([], [(2, WITH_OTHERS)]))
        self.capacity = 2
        self.assertEqual(self.step(), self.TAKING)
        self.own.closed = True
        self.assertEqual(self.step(responds=False), ([], [(2, WITH_OTHERS)]))

    def check_wait(self, seconds):
        self.other.active = {0: object()}
        self.assertEqual([self.step(), self.step(seconds - 1)], [self.PROBING] * 2)
        self.step(1)
        self.assertEqual(self.step(), self.SKIPPING)

    def test_wait_for_long_jobs_doubles_up_to_a_limit(self):
        """If this failed, a long job would idle the client, or the waiting job would never get its turn."""
        for seconds in (5, 10, 20, 40, 80, 160, 300, 300):
            self.check_wait(seconds)
        self.other.active = {}
        self.assertEqual(self.step(), self.TAKING)
        self.check_wait(DRAIN_S)

    def test_each_job_gets_the_whole_wait(self):
        """If this failed, the wait for a job that another worker has taken would count for the next one."""
        self.other.active = {0: "job"}
        self.step()
        self.session.last_try = False
        self.assertEqual(self.step(DRAIN_S - 1), self.USUAL)
        self.session.last_try = True
        self.check_wait(DRAIN_S)
