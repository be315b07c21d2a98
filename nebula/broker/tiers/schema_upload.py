"""Keeps a copy of the schema registry in the bucket, so that uploaded records can be decoded after the loss of the
cluster."""

import math

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.control.identity import Identity
from nebula.broker.replicas.replica import Replica
from nebula.broker.tiers.partition import LATE_UPLOAD_S, READ_BYTES, TierContext
from nebula.buckets import StoreError
from nebula.model import Buffer, NebulaError, Offset
from nebula.records.batch import read_header
from nebula.records.tier_metadata import DESCRIBE_UPLOADS_S, RegistrySnapshot, registry_path
from nebula.schemas.store import SCHEMAS_TOPIC
from nebula.storage import CorruptLog


class SchemaUpload:
    """Uploads `_schemas` as one object, on the leader of that topic.

    The object is replaced when the log has grown, and hourly in case an earlier upload has arrived late.
    """

    log = Logger()

    def __init__(self, identity: Identity, context: TierContext) -> None:
        self._identity = identity
        self._context = context
        self._uploaded: tuple[str, Offset] | None = None
        """The topic ID and the end offset of this node's last upload."""
        self._tried_at = -math.inf
        """When the last attempt ended; infinite during one."""

    def tick(self, replica: Replica | None) -> None:
        """Begin an upload if one is due. `replica` is this node's replica of `_schemas`."""
        context = self._context
        topic = context.view.topic(SCHEMAS_TOPIC)
        if replica is None or topic is None or not replica.serving or topic.own.get("nebula.restoring") == "true":
            return
        current = topic.topic_id, replica.high_watermark
        pause_s = LATE_UPLOAD_S if current == self._uploaded else DESCRIBE_UPLOADS_S
        is_due = context.clock.seconds() >= self._tried_at + pause_s
        if is_due and context.may_change():
            self._tried_at = math.inf
            Deferred.fromCoroutine(self._upload(replica, *current))

    async def _upload(self, replica: Replica, topic_id: str, end: Offset) -> None:
        self._uploaded = None
        try:
            start = offset = replica.log_start
            chunks: list[Buffer] = []
            while offset < end:
                batches = replica.batches_at(offset, READ_BYTES, end) if replica.serving else None
                if (
                    batches is None
                    or not batches.chunks
                    or (chunks and read_header(batches.chunks[0]).base_offset < offset)
                ):
                    return  # the leader has changed, or compaction has just merged these batches
                chunks += batches.chunks
                offset = batches.end
                await self._context.turns.next()
            snapshot = RegistrySnapshot(topic_id, start, end, b"".join(chunks))
            await self._context.id_object.put(registry_path(self._identity.cluster), snapshot.encode)
            self._uploaded = topic_id, end
        except (CorruptLog, OSError) as error:
            replica.read_failed(error)
        except StoreError, NebulaError:
            pass  # the store has recorded its failure, and a later tick tries again
        except Exception:
            self.log.failure("The schemas could not be uploaded to tiered storage.")
        finally:
            self._tried_at = self._context.clock.seconds()
