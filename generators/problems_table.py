"""The manual's table of the kinds of health problems."""

import re

from nebula.broker.health.problem_kinds import PROBLEM_DEFINITIONS
from nebula.cli.running import UNHEALTHY


def with_table(page: str) -> str:
    """Return the page with the table between its two markers."""
    table = "<!-- problems -->\n| Kind | Condition | Exit status | Alert |\n|---|---|---|---|\n"
    for kind in sorted(PROBLEM_DEFINITIONS.values(), key=lambda kind: (not kind.affects_status, kind.name)):
        alert = f"`{kind.alert.name}` ({kind.alert.severity})" if kind.alert else ""
        table += f"| `{kind.name}` | {kind.condition} | {UNHEALTHY if kind.affects_status else 0} | {alert} |\n"
    return re.sub(r"<!-- problems -->.*?(?=<!-- end -->)", lambda _: table, page, flags=re.DOTALL)
