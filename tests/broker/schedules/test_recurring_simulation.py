"""Recurring schedules on simulated nodes: each occurrence once, while clients change them, nodes fail and clocks jump.

`NEBULA_RECURRING_RULES` and `NEBULA_RECURRING_DAYS` set the size of the simulated year.
"""

import os
import random
from collections import defaultdict
from datetime import UTC, date, datetime, time, timedelta
from zoneinfo import ZoneInfo

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.clock import pause
from nebula.records.schedules import DUE, NEXT
from tests.broker.schedules.test_simulated_failures import delivered, now, status
from tests.support.simulator.cluster.machine import EPOCH_S
from tests.support.simulator.cluster.scene import Scene

TIER = "full"

RULES = int(os.environ.get("NEBULA_RECURRING_RULES", 200))
DAYS = int(os.environ.get("NEBULA_RECURRING_DAYS", 366))
ZONES = [ZoneInfo(name) for name in ("UTC", "Europe/Berlin", "America/New_York", "America/Santiago", "Asia/Kolkata")]
HOUR_S, DAY_S, STEP_S = 3600, 86_400, 11 * 3600
"""A step of the clocks and their error together are shorter than any rule's period, so no occurrences become one."""


def schedulers(scene):
    members = (member for member in scene.members.values() if member.node is not None)
    return [
        (member, scheduler)
        for member in members
        for scheduler in member.node.schedules.schedulers.values()
        if scheduler.alive
    ]


def delivering(scene):
    return next((member for member, scheduler in schedulers(scene) if scheduler._taken), None)


def kill(scene, member):
    member.kill()
    scene.wait("the node is back", lambda: member.node and member.node.view.caught_up)


def occurrences(scene):
    """Return the time, the next time and the record of each occurrence, by key."""
    by_name = defaultdict(list)
    for record in delivered(scene):
        headers = dict(record.headers)
        by_name[record.key.decode()].append((int(headers[DUE]), int(headers[NEXT]), record))
    return by_name


class RaceTests(SynchronousTestCase):
    def race(self, seed):
        rng, changed, is_running = random.Random(seed), {}, True
        with Scene(seed) as scene:
            admin, start = scene.admin, now(scene) + 2

            def declare(name, value="old", every=1):
                return admin.publish("jobs", name, value, every=every, at=start, schedule_id=name, timeout=90)

            async def keep_declaring():
                while is_running:
                    await declare("steady")
                    await pause(scene.writer.process.reactor, 0.002)

            async def change(name):
                kind = name.partition("-")[0]
                if kind == "cancelled":
                    await admin.cancel_schedule("jobs", name, timeout=90)
                else:
                    await declare(name, "new", 1 if kind == "value" else 2)
                changed[name] = now(scene) * 1000

            names = [f"{kind}-{number}" for number in range(4) for kind in ("cancelled", "value", "rule")]
            scene.do(admin.create_topic("jobs", 3, 3))
            scene.do(*map(declare, names))
            scene.writer.begin(keep_declaring())
            for name in rng.sample(names, len(names)):
                scene.wait("a delivery begins", lambda: delivering(scene))
                leader = delivering(scene)
                scene.run_for(rng.uniform(0, 0.01) * rng.randrange(2))
                scene.operator.begin(change(name))
                if rng.random() < 0.3:
                    scene.run_for(rng.uniform(0, 0.02))
                    kill(scene, leader)
                scene.wait("the change is acknowledged", lambda name=name: name in changed)
            scene.run_for(5)
            by_name, is_running = occurrences(scene), False
            self.assertEqual(status(scene).pending, 9)
        return by_name, changed

    def test_changes_during_deliveries(self):
        """If this failed, a delivery would undo a cancellation or a replacement, or declarations would hold it up."""
        for seed in range(3):
            by_name, changed = self.race(seed)
            for name in ("steady", *changed):
                late = {record.text() for due, _next, record in by_name[name] if due > changed.get(name, 0)}
                expected = {"steady": {"old"}, "cancelled": set()}.get(name.partition("-")[0], {"new"})
                self.assertEqual(late, expected, (seed, name))
                for value in ("old", "new") if name.startswith("rule") else (None,):
                    rows = [row for row in by_name[name] if value in (None, row[2].text())]
                    self.assertEqual([row[0] for row in rows[1:]], [row[1] for row in rows[:-1]], (seed, name))
            self.assertGreater(by_name["steady"][-1][0], max(changed.values()) + 3000)


def local_time_ms(day, minutes, zone):
    """The first moment of a day at which the clocks of a zone show this time, or have skipped it."""
    instant = datetime.combine(day, time(), zone) + timedelta(minutes=minutes)
    while instant.astimezone(UTC).astimezone(zone).time() != instant.time():
        instant += timedelta(minutes=1)
    return int(instant.timestamp()) * 1000


def random_rule(rng, first_s, last_s):
    """The options of a daily, weekly or monthly rule, and its times, which are computed without cronsim."""
    days = rng.choices((1, 7, 30), (1, 9, 90))[0]
    if rng.random() < 0.2:
        start_s = first_s + rng.randrange(DAY_S)
        return {"every": days * DAY_S, "at": start_s}, [
            1000 * time_s for time_s in range(start_s, last_s + 1, days * DAY_S)
        ]
    zone, minutes, number = rng.choice(ZONES), rng.randrange(4 * 60), rng.randrange(1, 8 if days == 7 else 32)
    fields, matches = {
        1: ("* * *", lambda _day: True),
        7: (f"* * {number}", lambda day: day.isoweekday() == number),
        30: (f"{number} * *", lambda day: day.day == number),
    }[days]
    calendar = (date(1970, 1, 1) + timedelta(each) for each in range(first_s // DAY_S - 1, last_s // DAY_S + 2))
    times = [local_time_ms(day, minutes, zone) for day in calendar if matches(day)]
    options = {"cron": f"{minutes % 60} {minutes // 60} {fields}", "zone": zone, "at": first_s}
    return options, [time_ms for time_ms in times if first_s <= time_ms / 1000 <= last_s]


class YearTests(SynchronousTestCase):
    def test_each_occurrence_once_in_a_year(self):
        """If this failed, a failover, a declaration, compaction or a change of the clocks would cost or repeat one."""
        rng, first_s = random.Random(1), int(EPOCH_S) + HOUR_S
        last_s = first_s + DAYS * DAY_S
        rules = {str(number): random_rule(rng, first_s, last_s) for number in range(RULES)}
        with Scene() as scene:

            def declare(names):
                publish = scene.admin.publish
                scene.do(*(publish("jobs", name, "", schedule_id=name, timeout=90, **rules[name][0]) for name in names))

            def set_clocks(time_s, members=None):
                for member in members or scene.members.values():
                    member.machine.wrong_by = time_s - now(scene)

            def is_done(time_s):
                return any(scheduler.is_done_until(time_s * 1000) for _member, scheduler in schedulers(scene))

            def deliver_until(time_s):
                set_clocks(time_s)
                for _member, scheduler in schedulers(scene):
                    scheduler.wake()
                if (fault := rng.random()) < 0.05:
                    scene.wait("a delivery begins", lambda: delivering(scene) or is_done(time_s))
                    victim = delivering(scene) or rng.choice(list(scene.members.values()))
                    scene.run_for(rng.uniform(0, 0.02))
                    kill(scene, victim)
                elif fault < 0.15:
                    declare(rng.sample(list(rules), RULES // 100))
                elif fault < 0.2:
                    set_clocks(time_s + rng.choice((-5, 5)) * HOUR_S, [rng.choice(list(scene.members.values()))])
                    scene.run_for(1.5)
                    set_clocks(time_s)
                scene.wait("the due records are delivered", lambda: is_done(time_s), every=10)
                if 0.2 <= fault < 0.25:
                    set_clocks(time_s - rng.uniform(0, 2 * DAY_S))
                    scene.run_for(1.5)

            scene.do(scene.admin.create_topic("jobs", 3, 3, {"retention.ms": "-1"}))
            declare(rules)
            for time_s in (*range(first_s, last_s, STEP_S), last_s):
                deliver_until(time_s)
            set_clocks(last_s)
            scene.run_for(3)
            by_name = occurrences(scene)
            self.assertEqual(status(scene).pending, RULES)
        for name, (options, times) in rules.items():
            self.assertEqual([due for due, _next, _record in by_name[name] if due <= last_s * 1000], times, options)
        self.assertEqual(
            [record for rows in by_name.values() for due, _next, record in rows if record.timestamp < due], []
        )
