"""A share group whose leaders deliver the jobs that a test offers, and record all acknowledgements."""

from twisted.internet.defer import Deferred

from nebula.client.core.connections import apis
from tests.client.scripted import ScriptedCase, config_response, one_row
from tests.client.sharing_leaders import SharingLeaders

LOCK_S = 6.0


class RecordingLeaders(SharingLeaders):
    """The leaders of one partition."""

    def __init__(self, world):
        super().__init__(world)
        self.offered = []
        """The offset and delivery count of each job for the next fetches."""
        self.acknowledged = []
        """For each job its offset, the type, and those of Nebula's own fields that are set."""
        self.refusals = []
        """The error codes for the next acknowledgements."""
        self.reclaimed = []
        """The offsets of each report of running jobs."""
        self.elsewhere = set()
        """The offsets that other members have, so that they cannot be reclaimed."""
        self.fields = {"delay_max_ms": 60_000, "delivery_limit": 5, "accepts_late": True}

    def _look(self):
        """No lock expires by itself."""

    def _tick(self):
        """No member expires."""

    def _shared(self, link, api_key, body):
        self.link = link
        batches = [
            acknowledged
            for topic in body["topics"]
            for row in topic["partitions"]
            for acknowledged in row["acknowledgement_batches"]
        ]
        for batch in batches:
            own = {key: batch[key] for key in ("delay_ms", "not_started", "interrupted", "lock_lost") if batch.get(key)}
            offsets = range(batch["first_offset"], batch["last_offset"] + 1)
            self.acknowledged += [(offset, *batch["acknowledge_types"], own) for offset in offsets]
        count = body.get("max_records", 0)
        taken, self.offered = self.offered[:count], self.offered[count:]
        field = "acknowledge_error_code" if api_key == apis.SHARE_FETCH else "error_code"
        row = {
            field: self.refusals.pop(0) if batches and self.refusals else 0,
            "records": b"".join(self.world.logs["stars", 0].batches) if taken else b"",
            "acquired_records": [
                {"first_offset": offset, "last_offset": offset, "delivery_count": n} for offset, n in taken
            ],
            "current_leader": {"leader_id": -1, "leader_epoch": -1},
        }
        parts = [part for topic in body["topics"] for part in topic["partitions"]]
        if ranges := [each for part in parts for each in part.get("running") or ()]:
            running = [at for each in ranges for at in range(each["first_offset"], each["last_offset"] + 1)]
            self.reclaimed.append(running)
            row["held"] = [{"first_offset": at, "last_offset": at} for at in running if at not in self.elsewhere]
        responses = [{"topic_id": self.topic_id("stars"), "partitions": [row]}]
        return {"acquisition_lock_timeout_ms": int(LOCK_S * 1000), "responses": responses, **self.fields}


class QueueCase(ScriptedCase):
    """The topic has five jobs."""

    def begin(self, **settings):
        super().begin(**settings)
        self.leaders = RecordingLeaders(self.world)
        self.world.topic("stars-dead")
        self.world.answers[apis.DESCRIBE_CONFIGS] = lambda _request: config_response("max.message.bytes", "50000")
        self.world.answers[apis.CREATE_TOPICS] = lambda _request: one_row()
        self.append(b"0", b"1", b"2", b"3", b"4")

    def offer(self, *offsets, deliveries=1):
        self.leaders.offered += [(offset, deliveries) for offset in offsets]
        self.world.run(0.5)

    def acknowledged(self, seconds=0.5):
        """Let time pass, and return the acknowledgements since the last call."""
        self.world.run(seconds)
        acknowledged, self.leaders.acknowledged = self.leaders.acknowledged, []
        return acknowledged


class ManualHandler:
    """A handler whose attempts end when the test fires their Deferreds."""

    def __init__(self):
        self.started, self.attempts = [], {}

    async def __call__(self, record):
        self.started.append(record.offset)
        self.attempts[record.offset] = attempt = Deferred()
        await attempt

    def finish(self, offset):
        self.attempts[offset].callback(None)

    def fail(self, offset, error):
        self.attempts[offset].errback(error)
