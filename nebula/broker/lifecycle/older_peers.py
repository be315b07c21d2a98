"""The check before a node migrates a data directory whose level is below `OLDEST`.

The migration cannot be undone, and older nodes cannot work beside a migrated one. So the node first exchanges hellos
with the other nodes, without writing a file or opening a port, and refuses to start if one of them still runs an older
release. It asks its `--peers`, and the nodes that its copy of the controller's log names. A node that does not respond
counts as stopped.
"""

import json
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import cast

from OpenSSL import SSL

from nebula.broker.control.cluster_formation import build_hello
from nebula.broker.control.identity import Identity
from nebula.broker.control.links import Addresses
from nebula.broker.control.membership import configured_members
from nebula.broker.control.securing import secret_path
from nebula.broker.disk.files import RealDisk
from nebula.broker.disk.offline import read_cluster_state
from nebula.broker.disk.system import System
from nebula.broker.network.foreign_peers import too_old_text
from nebula.broker.network.peer_frames import HELLO, LENGTH, body_of
from nebula.broker.network.peers import MAX_HELLO
from nebula.broker.replicas.environment import Hello
from nebula.broker.security.trust.node_trust import NodeTrust
from nebula.broker.security.trust.secret import read_secrets
from nebula.broker.settings import NodeSettings
from nebula.levels import OLDEST, is_too_old, level_of
from nebula.model import DecodeError, StartRefused
from nebula.ports import Ports
from nebula.storage.layout import NodeLayout

TIMEOUT_S = 5
"""Seconds for each step with one peer. A running node responds within milliseconds."""


def refuse_older_peers(settings: NodeSettings, addresses: Addresses, system: System) -> None:
    """:raises StartRefused: the data directory needs a migration, and a node of its cluster runs an older release."""
    try:
        identity = Identity.read(RealDisk(system=system), settings.data_dir, settings.node)
    except StartRefused:
        return  # the start reports it once it holds the directory's lock
    if identity is None or not identity.cluster or identity.level >= OLDEST:
        return
    own = build_hello(identity, configured_members(settings), addresses)
    trust = NodeTrust(settings.node, read_secrets(path)) if (path := secret_path(settings)) else None
    with ThreadPoolExecutor() as pool:
        responses = list(pool.map(partial(_greet, own, trust, identity.secured), _raft_addresses(settings)))
    running = [hello for hello in responses if hello is not None and hello["cluster"] == identity.cluster]
    older = [hello for hello in running if is_too_old(hello)]
    if len(older) < len(running):  # the cluster is finalized, and nodes that support its level are only behind
        older = [hello for hello in older if level_of(hello) < OLDEST]
    if older:
        raise StartRefused(too_old_text({hello["node"] for hello in older}))


def _raft_addresses(settings: NodeSettings) -> set[tuple[str, int]]:
    state = read_cluster_state(NodeLayout(settings.data_dir).partitions)
    registered = state.nodes.values() if state is not None else ()
    seeds = {(host, Ports.of(port).raft) for name, (host, port) in settings.peers.items() if name != settings.node}
    return seeds | {node.raft_address for node in registered if node.name != settings.node}


def _greet(own: Hello, trust: NodeTrust | None, is_secured: bool, address: tuple[str, int]) -> Hello | None:
    """The hello of the node at `address`, if one responds. While a cluster is being secured, it may lack TLS."""
    hello = _exchange_hellos(own, trust, address)
    return _exchange_hellos(own, None, address) if hello is None and trust is not None and not is_secured else hello


def _exchange_hellos(own: Hello, trust: NodeTrust | None, address: tuple[str, int]) -> Hello | None:
    with suppress(OSError, SSL.Error, DecodeError), socket.create_connection(address, TIMEOUT_S) as plain:
        plain.setblocking(True)  # OpenSSL needs that, so the kernel keeps the timeout
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", TIMEOUT_S, 0))
        link = plain if trust is None else trust.wrap_client(plain)
        frame = b"H" + json.dumps(own).encode()
        link.sendall(LENGTH.pack(len(frame)) + frame)
        data = b""
        while len(data) < MAX_HELLO and (more := link.recv(MAX_HELLO)):
            data += more
            if len(data) >= LENGTH.size and len(data) >= (end := LENGTH.size + LENGTH.unpack_from(data)[0]):
                return cast(Hello, body_of(memoryview(data)[LENGTH.size : end], HELLO))
    return None
