"""Writes the manual's page of all errors: ``python -m nebula.errors.reference``."""

from __future__ import annotations

from nebula.errors.registry import FORMER_NAMES, REGISTRY

PARTS = {
    "NEB-0": "Nebula itself",
    "NEB-10": "Records and producers",
    "NEB-11": "Topics",
    "NEB-12": "The start of a node",
    "NEB-13": "Disks",
    "NEB-14": "Consumer groups",
    "NEB-2": "Between nodes",
    "NEB-30": "Reaching a node",
    "NEB-31": "What a node answers",
    "NEB-32": "Publishing",
    "NEB-33": "Consuming",
    "NEB-34": "Backups",
    "NEB-35": "Tables",
    "NEB-36": "Schemas in the client",
    "NEB-9": "Testing",
}
"""How codes begin → title of their part."""
HEAD = """# Errors

Every error of Nebula: what happened, and what to do. `nebula errors CODE` shows one of them in the terminal. "Kafka" lists the codes of
Kafka's protocol that clients report as this error. "again" means that trying again can help; Nebula's own clients have already done so,
within their timeout.
"""


def page() -> str:
    lines = [HEAD]
    for start, title in PARTS.items():
        lines += [f"## {title}", ""]
        for entry in REGISTRY.values():
            if entry.code.startswith(start):
                kafka = f" · Kafka {', '.join(map(str, entry.kafka))}" if entry.kafka else ""
                again = " · again" if entry.retriable else ""
                former = f" Formerly `{FORMER_NAMES[entry.code]}`." if entry.code in FORMER_NAMES else ""
                lines += [
                    f"### {entry.code} {entry.name}{kafka}{again}",
                    "",
                    f"{entry.what}{former}",
                    "",
                    f"*What to do:* {entry.remedy}",
                    "",
                ]
    return "\n".join(lines).rstrip() + "\n"


if __name__ == "__main__":
    print(page(), end="")
