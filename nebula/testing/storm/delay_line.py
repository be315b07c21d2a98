"""Network delay without netem, which many kernels lack:
the bridge drops a node's frames, and a thread forwards them later."""

import select
import socket
import time
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from threading import Event, Thread

ETH_P_ALL, SOL_PACKET, PACKET_VNET_HDR = 3, 263, 15
"""Constants of packet(7). With the header, a frame keeps its segmentation and checksum offloads."""
VNET_HEADER_BYTES = 10
ETHER_TYPE, DESTINATION = slice(12, 14), slice(30, 34)
IPV4 = b"\x08\x00"
MAX_FRAME_BYTES = 1 << 17
MAX_WAITING_FRAMES = 2000
"""The maximum number of delayed frames. Further ones are dropped, as in a router's queue."""


@contextmanager
def forwarded_late(name: str, addresses: Mapping[str, str], seconds: float) -> Iterator[None]:
    """Forward the frames between a node and the others after `seconds`.
    `addresses` maps each node's name, which is also its bridge port's, to its IP address."""
    stop = Event()
    with ExitStack() as stack:
        ports = {each: stack.enter_context(_open_port(each)) for each in addresses}
        thread = Thread(target=_forward, args=(name, ports, addresses, seconds, stop), name="delay line", daemon=True)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()


def _open_port(device: str) -> socket.socket:
    port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    port.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    port.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
    port.bind((device, ETH_P_ALL))
    return port


def _forward(
    name: str, ports: Mapping[str, socket.socket], addresses: Mapping[str, str], seconds: float, stop: Event
) -> None:
    owners = {socket.inet_aton(address): each for each, address in addresses.items()}
    waiting: deque[tuple[float, str, bytes]] = deque()
    while not stop.is_set():
        timeout = max(0.0, waiting[0][0] - time.monotonic()) if waiting else 0.05
        for port in select.select(list(ports.values()), [], [], timeout)[0]:
            packet, (source, _protocol, kind, *_rest) = port.recvfrom(MAX_FRAME_BYTES)
            frame = packet[VNET_HEADER_BYTES : VNET_HEADER_BYTES + DESTINATION.stop]
            target = owners.get(frame[DESTINATION]) if frame[ETHER_TYPE] == IPV4 else None
            is_delayed = kind != socket.PACKET_OUTGOING and name in (source, target)
            if target is not None and is_delayed and len(waiting) < MAX_WAITING_FRAMES:
                waiting.append((time.monotonic() + seconds, target, packet))
        while waiting and waiting[0][0] <= time.monotonic():
            _due, target, packet = waiting.popleft()
            with suppress(OSError):  # the port's queue is full
                ports[target].send(packet)
