"""A Sphinx extension: addresses that pages of the manual had before lead to where their subject stands."""

from __future__ import annotations

from pathlib import Path

from sphinx.application import Sphinx
from sphinx.errors import ExtensionError

MOVED = {
    "examples/bench_publish": "examples.html",
    "examples/consume": "examples.html",
    "examples/failover_test": "examples.html",
    "examples/leader": "examples.html",
    "examples/publish": "examples.html",
    "first-minute": "start.html",
    "first-ten-minutes": "start.html",
    "howto/consume": "client.html#consume",
    "howto/failover": "reliability.html",
    "howto/groups": "client.html#consume-in-groups",
    "howto/logins": "authentication.html",
    "howto/move-from-kafka": "migration.html",
    "howto/permissions": "permissions.html",
    "howto/produce": "client.html#produce",
    "howto/secure-cluster": "security.html",
    "howto/systemd": "operations.html#run-under-systemd",
    "howto/tests": "tests.html",
    "logins": "authentication.html",
    "operators-half-hour": "troubleshooting.html",
    "rights": "required-acls.html",
    "scenarios": "rules.html",
    "storms": "reliability.html#chaos-testing",
}
"""Old page → new address."""
SECTIONS = {
    ("client", "transactions-and-exactly-once-processing"): "transactions.html#with-the-python-client",
    ("client", "records-that-fail"): "dead-letters.html",
    ("client", "with-asyncio"): "async-clients.html#with-asyncio",
    ("client", "with-twisted"): "async-clients.html#with-twisted",
    ("celery", "topics-and-acls"): "celery-settings.html#topics-and-acls",
    ("schedules", "the-schedule-topic"): "schedule-topics.html",
    ("differences", "move-from-kafka"): "migration.html#migrate-with-a-backup",
    ("protocol", "transactions-and-exactly-once"): "transactions.html",
    ("operations", "what-strangers-can-take"): "limits.html#connections",
    ("operations", "replace-or-remove-a-node"): "scaling.html#decommission-a-node",
    ("operations", "backup"): "backup.html",
    ("operations", "health"): "monitoring.html#health-checks",
    ("operations", "prometheus-and-grafana"): "monitoring.html#prometheus-and-grafana",
    ("operations", "logs"): "monitoring.html#logs",
    ("operations", "the-audit-log"): "monitoring.html#audit-log",
    ("mirroring", "name-the-source"): "mirror-reference.html#the-sources-file",
    ("mirroring", "consumers-that-move-first"): "mirror-reference.html#consumers-that-move-first",
    ("mirroring", "transactions"): "mirror-reference.html#transactions",
    ("mirroring", "monitor-a-mirror"): "mirror-reference.html#problems",
    ("operations", "quotas"): "quotas.html",
    ("operations", "the-c-extension-and-the-fast-path"): "platforms.html#the-c-extension",
    ("glossary", "deprecated-names"): "public-api.html#deprecated-names",
    ("glossary", "kafka-s-terms-and-raft-s"): "kafka-terms.html",
    ("reliability", "partial-failures"): "partial-failures.html",
    ("reliability", "limits-of-a-handover"): "partial-failures.html#limits-of-a-handover",
    ("reliability", "blocked-client-ports"): "partial-failures.html#blocked-client-ports",
    ("scaling", "add-workers"): "scaling.html#add-worker-nodes",
    ("scaling", "remove-workers"): "scaling.html#remove-worker-nodes",
    ("troubleshooting", "health-problems-while-all-nodes-are-up"): "monitoring.html#health-problems",
    **{
        ("troubleshooting", anchor): f"recovery.html#{anchor}"
        for anchor in (
            "data-corruption",
            "all-replicas-are-corrupt",
            "one-of-two-replicas-is-corrupt",
            "two-of-three-disks-are-lost",
            "one-of-two-replicas-lost-its-disk",
            "the-only-replica-is-lost",
            "the-first-node-lost-its-disk",
            "restore-copies-of-the-data-directories",
        )
    },
    ("backup", "what-a-backup-contains"): "backup-reference.html#what-a-backup-contains",
    ("tiered-storage", "move-to-another-bucket"): "backup-reference.html#move-to-another-bucket",
}
"""(page, old anchor) → new address."""
ONWARD = """<script>if (location.hash === "#{anchor}") location.replace("{to}")</script></body>"""
PAGE = """<!doctype html>
<title>This page has moved</title>
<link rel="canonical" href="{to}">
<script>location.replace("{to}" + ("{to}".includes("#") ? "" : location.hash))</script>
<meta http-equiv="refresh" content="1; url={to}">
<p>This page has moved: <a href="{to}">{to}</a></p>
"""


def write(app: Sphinx, failed: Exception | None) -> None:
    """A page for each old address. :raises ExtensionError: the new one is not there."""
    if failed is not None or app.builder.format != "html":
        return
    folder = Path(app.outdir)
    for old, to in MOVED.items():
        page, _, anchor = to.partition("#")
        if not (folder / page).exists() or (anchor and f'id="{anchor}"' not in (folder / page).read_text()):
            raise ExtensionError(f"{old} is said to have moved to {to}, which is not there")
        path = folder / f"{old}.html"
        path.parent.mkdir(exist_ok=True)
        path.write_text(PAGE.format(to="../" * old.count("/") + to))
    for (page, anchor), to in SECTIONS.items():
        path, onward = folder / f"{page}.html", ONWARD.format(anchor=anchor, to=to)
        path.write_text(path.read_text().replace(onward, "</body>").replace("</body>", onward))


def setup(app: Sphinx) -> dict[str, bool]:
    app.connect("build-finished", write)
    return {"parallel_read_safe": True, "parallel_write_safe": True}
