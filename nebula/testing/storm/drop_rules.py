"""The nftables rules with which a storm's bridge drops the packets of cut links."""

import subprocess
from collections.abc import Iterable
from typing import NamedTuple

TABLE = """table bridge storm {{
  chain others {{ type filter hook forward priority 0; {forward} }}
  chain in {{ type filter hook input priority 0; {input} }}
  chain out {{ type filter hook output priority 0; {output} }}
}}"""
"""The bridge's drop rules, in the language of nft(8)."""
CLIENTS = "clients"
"""The name of the clients' end of a connection, beside the names of the nodes."""
DirectedLink = tuple[str, str]
"""One direction of a link: (source, destination)."""


class DropRule(NamedTuple):
    """The packets that are dropped in one direction of a link."""

    source: str
    destination: str
    match: str
    """An expression of nft(8) that selects the packets; empty for all."""


def apply_drop_rules(rules: Iterable[DropRule]) -> None:
    """Replace all rules of the bridge."""
    chains = {"forward": "", "input": "", "output": ""}
    for source, destination, match in sorted(rules):
        if destination == CLIENTS:
            chains["input"] += f'iifname "{source}" {match} drop; '
        elif source == CLIENTS:
            chains["output"] += f'oifname "{destination}" {match} drop; '
        else:
            chains["forward"] += f'iifname "{source}" oifname "{destination}" {match} drop; '
    table = TABLE.format_map({hook: drops.rstrip() for hook, drops in chains.items()})
    text = "table bridge storm\ndelete table bridge storm\n" + table
    subprocess.run(["nft", "-f", "-"], input=text, text=True, check=True, capture_output=True, timeout=30)
