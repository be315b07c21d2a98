"""Phrases and number formats that user-facing messages share."""

from collections.abc import Sequence


def format_count(count: int, noun: str) -> str:
    """Format a count with its noun, as in "1 record" or "2,000 records"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def printable(value: object) -> str:
    """A value as text with its control characters escaped, so that a record's contents cannot control the terminal."""
    text = value.decode("utf-8", "backslashreplace") if isinstance(value, bytes) else str(value)
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def printable_lines(text: str) -> str:
    """Escape the control characters of a text, such as a traceback, but keep its lines and their indentation."""
    return "\n".join(map(printable, text.expandtabs().split("\n")))


def join_names(names: Sequence[str]) -> str:
    """Join names as in a sentence: "n1", "n1 and n2", or "n1, n2 and n3"."""
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))


def upgrade_in_progress(older: Sequence[str]) -> str:
    """The sentence that `nebula doctor` and the console show while these nodes run an older release than others."""
    return (
        "An upgrade is in progress: "
        f"{join_names(older)} still {'run' if len(older) > 1 else 'runs'} an older release of Nebula."
    )


NEXT_UPGRADE_STEP = "Upgrade the next node once /readyz of the last one returns 200."
MAKE_DISK_SPACE = (
    "Enlarge the disk, or remove unrelated files; no restart is needed. "
    "A shorter retention also frees space, but deletes records. For a tiered topic, shorten only local.retention.*."
)
ABORT_TRANSACTION = "Find it with `nebula txn list`. `nebula txn abort` ends it, and discards its records."
NO_QUORUM_LEFT = "so no quorum is left"
"""Part of the protocol: `nebula doctor` of every release finds it in the error message of DescribeCluster."""
RESCUE_RECORDS = (
    "Put an old disk back if you have one. Otherwise copy the surviving records with `nebula log rescue`: "
    "see docs/recovery.md."
)


def lost_advice(name: str, new_disks: Sequence[str], empty: bool, more: int = 0) -> tuple[str, str]:
    """Return the condition and the action for a partition that has lost too many disks, and `more` others like it."""
    disks = f"{join_names(new_disks)} {'have new disks' if len(new_disks) > 1 else 'has a new disk'}"
    others = f" {format_count(more, 'other partition')} cannot elect a leader either." if more else ""
    if empty:
        return (
            f"Every replica of {name} is lost: {disks}.{others}",
            "Put the old disk back if you have it. "
            "Otherwise give up its records for good, and let the partition continue empty: "
            f"nebula topic recreate {name}",
        )
    group = "The controller" if name == "controller" else name
    return f"{group} cannot elect a leader: {disks}, {NO_QUORUM_LEFT}.{others}", RESCUE_RECORDS


def format_size(nbytes: float) -> str:
    """Format a number of bytes in a readable unit."""
    for shift, name in ((40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")):
        if nbytes >= 1 << shift:
            return f"{nbytes / (1 << shift):,.1f} {name}"
    return format_count(round(nbytes), "byte")


def format_duration(seconds: float) -> str:
    """Format a duration in a readable unit."""
    for size, name in ((86400, "days"), (3600, "hours"), (60, "minutes")):
        if seconds >= 1.99 * size:
            return f"{seconds / size:.0f} {name}"
    return format_count(round(seconds), "second")
