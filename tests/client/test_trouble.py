"""Producers under random trouble: everything goes wrong at once, deadlines pass,
and every result that a caller got must be true."""

import random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.client.core.connections.apis import PRODUCE
from tests.client.world import FakeLink, World
from tests.support.tiers import in_tier

TIER = "quick"

RECORDS, KEYS, PARTITIONS = 120, 7, 4
PASSING = (3, 5, 6, 7, 19, 20)
"""Error codes after which a client tries again."""
REFUSED = 87


class RandomFaults:
    """Random faults: requests are lost before or after their execution, delayed, ignored or refused,
    and leaders move."""

    def __init__(self, world: World, share: float) -> None:
        self._world = world
        self._share = share

    def __call__(self, link: FakeLink, request: wire.Request) -> bool:
        world, rng = self._world, self._world.chance
        if request.api_key != PRODUCE or rng.random() > self._share:
            return False
        number, draw = link.address.port - 9000, rng.random()
        if draw < 0.3:
            link.end()
        elif draw < 0.55:
            world.body(number, request)
            link.end()
        elif draw < 0.65:
            link.answer(request, world.body(number, request), rng.random() * 1.5)
        elif draw < 0.72:
            pass
        elif draw < 0.8:
            world.body(number, request)
        elif draw < 0.88:
            link.answer(request, self._refusal(request, rng.choice((*PASSING, REFUSED))))
        else:
            log = world.logs["stars", rng.randrange(PARTITIONS)]
            log.leader, log.term = 1 + rng.randrange(3), log.term + 1
            return False
        return True

    def _refusal(self, request: wire.Request, code: int) -> dict[str, Any]:
        topic = request.body["topic_data"][0]
        rows = [{"index": part["index"], "error_code": code} for part in topic["partition_data"]]
        return {"responses": [{"name": topic["name"], "partition_responses": rows}]}


class RandomFaultTests(SynchronousTestCase):
    """Many worlds, each from one number."""

    def world(self, seed: int) -> World:
        draw = random.Random(seed)
        world = World(
            seed=seed,
            delivery_timeout=draw.choice([0.5, 1.5, 60.0]),
            request_timeout=draw.choice([0.3, 1.0]),
            linger=draw.choice([0.0, 0.002, 0.02]),
            batch_bytes=draw.choice([60, 300, 1 << 18]),
            max_request_bytes=draw.choice([200, 1 << 20]),
            max_in_flight=draw.choice([1, 2, 5]),
            retry_max=draw.choice([0.05, 1.0]),
        )
        world.topic("stars", PARTITIONS)
        world.on_request = RandomFaults(world, draw.choice([0.1, 0.3, 0.6]))
        return world

    def check(self, seed: int) -> None:
        world = self.world(seed)
        promises = []
        for n in range(RECORDS):
            promises.append(world.core.producer.publish("stars", f"key{n % KEYS}", str(n)))
            world.run(world.chance.random() * 0.03)
        world.on_request = lambda _link, _request: False
        world.run(100.0)
        places: dict[int, list[dict[str, int]]] = {}
        for index in range(PARTITIONS):
            numbers = [int(value or b"") for value in world.logs["stars", index].values()]
            for offset, n in enumerate(numbers):
                places.setdefault(n, []).append({"partition": index, "offset": offset})
            for key in range(KEYS):
                order = [n for n in numbers if n % KEYS == key]
                self.assertEqual(order, sorted(order), f"seed {seed}: records of one key changed places")
        for n, promise in enumerate(promises):
            stored = places.get(n, [])
            self.assertLessEqual(len(stored), 1, f"seed {seed}: record {n} is doubled")
            if promise.error is None:
                self.assertEqual(stored, [promise.value()], f"seed {seed}: record {n} is not where it was acknowledged")
            elif type(promise.error).__name__ != "DeliveryUnknown":
                self.assertEqual(stored, [], f"seed {seed}: record {n} is stored, told was {promise.error}")
        self.assertEqual((world.core.producer.held, world.bugs), (0, []), f"seed {seed}")

    @in_tier("gate")
    def test_reported_outcomes_are_true(self) -> None:
        """If this failed, a record would be lost, doubled or moved,
        or be stored although its caller got an error that denies it."""
        for seed in range(20):
            self.check(seed)

    def test_results_of_a_few_seeds(self) -> None:
        """If this failed, a record's result would not match the log. The gate tries more seeds."""
        for seed in range(2):
            self.check(seed)
