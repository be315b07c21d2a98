"""The manual's page of all errors."""

from nebula.errors.registry import REGISTRY

SECTIONS = {
    "NEB-0": "Internal errors",
    "NEB-10": "Records and producers",
    "NEB-11": "Topics",
    "NEB-12": "Node startup",
    "NEB-13": "Disks",
    "NEB-14": "Consumer groups",
    "NEB-2": "Replication, console and HTTP",
    "NEB-30": "Connections",
    "NEB-31": "Broker responses",
    "NEB-32": "Producing",
    "NEB-33": "Consuming",
    "NEB-34": "Backups",
    "NEB-35": "Tables",
    "NEB-36": "Schemas in the client",
    "NEB-9": "Testing",
}
"""The title of each section, by the prefix of its codes."""
HEAD = """# Errors

This page lists the cause and the remedy of every error. `nebula errors CODE` shows one of them in the terminal. "Kafka" lists the Kafka
error codes that the Python client reports as this error. "Retriable" means that a retry can succeed; the Python client has already retried
until its timeout.
"""  # noqa: E501


def page() -> str:
    lines = [HEAD]
    for prefix, title in SECTIONS.items():
        lines += [f"## {title}", ""]
        for entry in REGISTRY.values():
            if entry.code.startswith(prefix):
                kafka = f" · Kafka {', '.join(map(str, entry.kafka))}" if entry.kafka else ""
                retriable = " · retriable" if entry.retriable else ""
                lines += [
                    f"### {entry.code} {entry.name}{kafka}{retriable}",
                    "",
                    entry.what,
                    "",
                    f"*What to do:* {entry.remedy}",
                    "",
                ]
    return "\n".join(lines).rstrip() + "\n"
