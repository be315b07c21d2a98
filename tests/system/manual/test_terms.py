"""The terms that a Kafka user searches the manual for are on the pages that cover them.

They come from the headings of Kafka's documentation, and from common questions about Kafka.
"""

import re

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.problem_kinds import ProblemKind
from tests.support import ROOT

TIER = "quick"

DOCS = ROOT / "docs"

IN_A_HEADING = {
    "latency": "performance.md",
    "throughput": "performance.md",
    "ACL": "permissions.md",
    "at-least-once": "reliability.md",
    "authentication": "authentication.md",
    "authorization": "permissions.md",
    "certificate rotation": "security.md",
    "compaction": "retention.md",
    "consumer lag": "troubleshooting.md",
    "corruption": "recovery.md",
    "decommission": "scaling.md",
    "disaster recovery": "backup.md",
    "GDPR": "erasure.md",
    "exactly-once": "transactions.md",
    "failover": "reliability.md",
    "high availability": "reliability.md",
    "idempotent": "protocol.md",
    "message size": "limits.md",
    "monitoring": "monitoring.md",
    "mTLS": "authentication.md",
    "partition reassignment": "scaling.md",
    "quorum": "concepts.md",
    "rack awareness": "operations.md",
    "rebalance": "groups.md",
    "replication factor": "concepts.md",
    "rollback": "upgrades.md",
    "rolling upgrade": "upgrades.md",
    "SASL": "authentication.md",
    "scaling out": "scaling.md",
    "schema registry": "schemas.md",
    "static membership": "groups.md",
    "transactions": "transactions.md",
    "acks": "kafka-terms.md",
    "advertised": "operations.md",
    "audit": "monitoring.md",
    "delegation token": "authentication.md",
    "delivery semantics": "reliability.md",
    "Docker": "containers.md",
    "encryption": "security.md",
    "hardware": "limits.md",
    "JMX": "kafka-terms.md",
    "KRaft": "kafka-terms.md",
    "Kubernetes": "containers.md",
    "listeners": "operations.md",
    "mirroring": "mirroring.md",
    "offset expiration": "groups.md",
    "purge": "kafka-terms.md",
    "quickstart": "start.md",
    "quotas": "quotas.md",
    "reset offsets": "kafka-terms.md",
    "retention": "retention.md",
    "share group": "queues.md",
    "sizing": "performance.md",
    "tiered storage": "tiered-storage.md",
    "ZooKeeper": "kafka-terms.md",
    "assignment strategies": "groups.md",
    "batching": "client-configs.md",
    "change data capture": "connect.md",
    "consumer configs": "client-configs.md",
    "data centers": "operations.md",
    "encryption at rest": "security.md",
    "fetching from followers": "operations.md",
    "headers": "client-configs.md",
    "partitioner": "client-configs.md",
    "stream processing": "stream-processing.md",
    "windows": "stream-processing.md",
    "joins": "stream-processing.md",
    "event-driven": "event-applications.md",
    "event sourcing": "event-sourcing.md",
    "webhooks": "webhooks.md",
    "deduplication": "webhooks.md",
    "cache": "views.md",
    "offsets in a database": "database-offsets.md",
    "hot partitions": "patterns.md",
    "request and reply": "request-reply.md",
    "debouncing": "patterns.md",
    "rate limits": "patterns.md",
    "autoscaling workers": "patterns.md",
    "reconnection storms": "patterns.md",
    "blue-green deployments": "patterns.md",
    "back-pressure": "reliability.md",
}
"""Terms that name the subject of a page or a section. The manual's search ranks a match in a heading first."""

IN_THE_TEXT = {
    "p99": "performance.md",
    "high watermark": "concepts.md",
    "ISR": "kafka-terms.md",
    "under-replicated": "kafka-terms.md",
    "write-ahead log": "disk-format.md",
    "Admin API": "kafka-terms.md",
    "advertised.listeners": "kafka-terms.md",
    "balancing leadership": "kafka-terms.md",
    "compression": "kafka-terms.md",
    "consumer position": "kafka-terms.md",
    "count the messages": "kafka-terms.md",
    "datacenters": "kafka-terms.md",
    "dead letter queue": "kafka-terms.md",
    "delayed messages": "kafka-terms.md",
    "eligible leader replicas": "kafka-terms.md",
    "expanding": "kafka-terms.md",
    "from the beginning": "kafka-terms.md",
    "geo-replication": "kafka-terms.md",
    "increase partitions": "kafka-terms.md",
    "Java version": "kafka-terms.md",
    "JAAS": "kafka-terms.md",
    "JBOD": "kafka-terms.md",
    "Kafka Connect": "kafka-terms.md",
    "Kafka Streams": "kafka-terms.md",
    "kafka-consumer-groups": "kafka-terms.md",
    "kafka-topics": "kafka-terms.md",
    "Kerberos": "kafka-terms.md",
    "ksqlDB": "kafka-terms.md",
    "large messages": "kafka-terms.md",
    "leader epoch": "kafka-terms.md",
    "min.insync.replicas": "kafka-terms.md",
    "MirrorMaker": "kafka-terms.md",
    "multi-tenancy": "kafka-terms.md",
    "poison pill": "kafka-terms.md",
    "preferred leader": "kafka-terms.md",
    "replay": "kafka-terms.md",
    "REST Proxy": "kafka-terms.md",
    "server.properties": "kafka-terms.md",
    "SSL": "kafka-terms.md",
    "TTL": "kafka-terms.md",
    "unclean leader election": "kafka-terms.md",
    "at-most-once": "reliability.md",
    "graceful shutdown": "reliability.md",
    "KIP-848": "groups.md",
    "KIP-890": "transactions.md",
    "segment": "retention.md",
    "tombstone": "retention.md",
    "auto.offset.reset": "client-configs.md",
    "configuration providers": "kafka-terms.md",
    "cooperative": "groups.md",
    "Debezium": "connect.md",
    "Flink": "connect.md",
    "interceptors": "client-configs.md",
    "internal topics": "concepts.md",
    "message format": "kafka-terms.md",
    "stretch cluster": "operations.md",
    "zero-copy": "kafka-terms.md",
    "KTable": "views.md",
    "key-value store": "views.md",
    "compare-and-set": "views.md",
    "event store": "event-sourcing.md",
    "aggregate": "event-sourcing.md",
    "optimistic concurrency": "event-sourcing.md",
    "RPC": "request-reply.md",
    "correlation ID": "request-reply.md",
    "projection": "database-offsets.md",
    "Quix Streams": "stream-processing.md",
    "schema evolution": "event-applications.md",
    "incremental export": "event-applications.md",
}
"""Terms that a page defines or reports, without a section of their own."""


def prose(page: str) -> str:
    """Return a page without its code blocks and link targets."""
    return re.sub(r"^```.*?^```$|\]\([^)]*\)", "", (DOCS / page).read_text(encoding="utf-8"), flags=re.M | re.S)


def headings(page: str) -> str:
    """Return the title and the section headings of a page."""
    return " | ".join(re.findall(r"^#+ (.*)", prose(page), re.M))


def mentions(text: str, term: str) -> bool:
    """Return whether a word of the text begins with the term, ignoring case and line breaks."""
    return re.search(rf"\b{re.escape(term)}", " ".join(text.split()), re.I) is not None


class SearchTests(SynchronousTestCase):
    """Each search term, and the page that it should find."""

    def test_headings(self) -> None:
        """If this failed, a search for a standard term would not lead to the section about it."""
        missing = {term: page for term, page in IN_A_HEADING.items() if not mentions(headings(page), term)}
        self.assertEqual(missing, {})

    def test_text(self) -> None:
        """If this failed, a page would describe a standard concept without using its name."""
        missing = {term: page for term, page in IN_THE_TEXT.items() if not mentions(prose(page), term)}
        self.assertEqual(missing, {})

    def test_health_problems(self) -> None:
        """If this failed, an operator could not look up the kind that an alert names."""
        self.assertEqual([kind for kind in ProblemKind if f"`{kind}`" not in prose("monitoring.md")], [])
