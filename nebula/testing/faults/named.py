"""`NamedFaults`: one method for each kind of fault."""

from nebula.testing.faults.kinds import ANY, GROUP, KINDS, READS_OF, TOPIC, TRANSACTIONAL_ID, FaultTarget, RequestFault

MAX_SECONDS = 600.0
"""The longest pause or delay: twice the longest default timeout of Kafka's clients."""


class NamedFaults:
    """The faults of a test broker. Each call injects one fault, into the `nth` request for its target after the call.

    The requests of a topic are its produce requests, those of a group its commits or acknowledgements, and those of a
    transactional ID the ends of its transactions. The name "*" matches any topic, group or ID. With `api`, the requests
    of that API count instead. With `client`, a client ID or a shell pattern, only the requests of that client count.
    """

    def _add_fault(self, fault: RequestFault) -> None:
        raise NotImplementedError

    def _inject_now(self, kind: str, topic: str = "", seconds: float = 0.0) -> None:
        raise NotImplementedError

    def lose_ack(
        self,
        topic: str | None = None,
        *,
        group: str | None = None,
        transactional_id: str | None = None,
        nth: int = 1,
        client: str = "",
    ) -> None:
        """Store a request's records or offsets, and close the connection instead of responding."""
        self._add_fault(_build_fault("lose_ack", nth, client, topic, group, transactional_id))

    def delay_request(
        self,
        topic: str | None = None,
        *,
        group: str | None = None,
        transactional_id: str | None = None,
        nth: int = 1,
        seconds: float = 0.0,
        overtaken_by: int = 0,
        client: str = "",
    ) -> None:
        """Close the connection while a request is on its way, and deliver the request late.

        It arrives `seconds` after its retry and `overtaken_by` later requests for the target have succeeded.
        """
        if type(overtaken_by) is not int or overtaken_by < 0:
            raise ValueError(f"delay_request: overtaken_by is a number of requests, and cannot be {overtaken_by!r}")
        fault = _build_fault("delay_request", nth, client, topic, group, transactional_id, seconds)
        self._add_fault(fault._replace(overtaken_by=overtaken_by))

    def delay_response(
        self,
        seconds: float,
        topic: str | None = None,
        *,
        group: str | None = None,
        transactional_id: str | None = None,
        api: str = "",
        nth: int = 1,
        client: str = "",
    ) -> None:
        """Handle a request, and respond `seconds` later. Only its connection waits."""
        self._add_fault(_build_fault("delay_response", nth, client, topic, group, transactional_id, seconds, api))

    def refuse(
        self,
        seconds: float,
        topic: str | None = None,
        *,
        group: str | None = None,
        api: str = "",
        nth: int = 1,
        client: str = "",
    ) -> None:
        """Respond to a request, and for `seconds` to all like it, with an error after which clients retry."""
        self._add_fault(_build_fault("refuse", nth, client, topic, group, None, seconds, api))

    def fail_publish(self, topic: str, *, nth: int = 1, client: str = "") -> None:
        """Reject a produce request with UNKNOWN_SERVER_ERROR, after which clients do not retry."""
        self._add_fault(_build_fault("fail_publish", nth, client, topic))

    def crash(
        self,
        topic: str | None = None,
        *,
        group: str | None = None,
        transactional_id: str | None = None,
        handled: bool = False,
        nth: int = 1,
        client: str = "",
    ) -> None:
        """Kill the process of `start_application` that has sent a request. The request is lost unless `handled`."""
        self._add_fault(
            _build_fault("crash", nth, client, topic, group, transactional_id)._replace(handled=bool(handled))
        )

    def rebalance(self, group: str, *, nth: int = 1, api: str = "", client: str = "") -> None:
        """Take a member's partitions away before its request, as if its session had expired. A commit is rejected."""
        self._add_fault(_build_fault("rebalance", nth, client, group=group, api=api))

    def join_member(self, group: str, *, nth: int = 1, api: str = "", client: str = "") -> None:
        """Let another member join the group. It gets its share of the partitions, reads nothing, and leaves."""
        self._add_fault(_build_fault("join_member", nth, client, group=group, api=api))

    def fail_commit(self, group: str, *, nth: int = 1, client: str = "") -> None:
        """Reject a commit with UNKNOWN_SERVER_ERROR. The member keeps its partitions."""
        self._add_fault(_build_fault("fail_commit", nth, client, group=group))

    def expire_lock(self, group: str, *, nth: int = 1, client: str = "") -> None:
        """Let the locks of a share group's worker expire just before it acknowledges a job.
        Its jobs are delivered again."""
        self._add_fault(_build_fault("expire_lock", nth, client, group=group))

    def fence_producer(self, transactional_id: str = ANY, *, nth: int = 1, client: str = "") -> None:
        """Start another producer with the same transactional ID just before a transaction commits.
        The transaction is aborted."""
        self._add_fault(_build_fault("fence_producer", nth, client, transactional_id=transactional_id))

    def move_leader(self, topic: str, *, nth: int | None = None, client: str = "") -> None:
        """Elect new leaders for a topic's partitions: now, or before the `nth` produce request.
        A sole replica is elected again."""
        fault = _build_fault("move_leader", 1 if nth is None else nth, client, topic)
        if nth is None and not client:
            self._inject_now(fault.kind, topic)
        else:
            self._add_fault(fault)

    def pause(
        self,
        seconds: float,
        topic: str | None = None,
        *,
        group: str | None = None,
        transactional_id: str | None = None,
        nth: int = 1,
        client: str = "",
    ) -> None:
        """Let the broker stand still before a request.
        Without a target, the pause begins now, and the call does not wait for its end."""
        if (topic, group, transactional_id, _checked_nth("pause", nth), client) == (None, None, None, 1, ""):
            self._inject_now("pause", seconds=_checked_seconds(seconds))
        else:
            self._add_fault(_build_fault("pause", nth, client, topic, group, transactional_id, seconds))

    def restart(
        self,
        topic: str | None = None,
        *,
        group: str | None = None,
        transactional_id: str | None = None,
        nth: int = 1,
        client: str = "",
    ) -> None:
        """Restart all nodes instead of handling a request.
        Without a target, restart them now, and return when they are ready."""
        if (topic, group, transactional_id, _checked_nth("restart", nth), client) == (None, None, None, 1, ""):
            self._inject_now("restart")
        else:
            self._add_fault(_build_fault("restart", nth, client, topic, group, transactional_id))


def _build_fault(
    kind: str,
    nth: int,
    client: str,
    topic: str | None = None,
    group: str | None = None,
    transactional_id: str | None = None,
    seconds: float = 0.0,
    api: str = "",
) -> RequestFault:
    names = {TOPIC: topic, GROUP: group, TRANSACTIONAL_ID: transactional_id}
    targets = [FaultTarget(scope, name) for scope, name in names.items() if name is not None]
    if len(targets) != 1:
        raise ValueError(f"{kind} needs exactly one topic, group or transactional ID, such as {KINDS[kind].scope}='*'")
    if not isinstance(targets[0].name, str) or not targets[0].name:
        raise ValueError(f"{kind}: {targets[0].scope} must be a name, not {targets[0].name!r}")
    if kind == "refuse" and not api and topic is None:
        raise ValueError('refuse: for a group, name an api, such as "Heartbeat"')
    if not isinstance(client, str):
        raise ValueError(f"{kind}: client must be a client ID, not {client!r}")
    apis = sorted(KINDS[kind].apis & set(READS_OF[targets[0].scope]))
    if api not in ("", *apis):
        raise ValueError(f"{kind}: for {targets[0]}, api can be {', '.join(apis) or 'omitted'}, and not {api!r}")
    return RequestFault(kind, targets[0], _checked_nth(kind, nth), _checked_seconds(seconds), api=api, client=client)


def _checked_nth(kind: str, nth: int) -> int:
    if type(nth) is not int or nth < 1:
        raise ValueError(f"{kind}: nth counts requests from 1, and cannot be {nth!r}")
    return nth


def is_number(value: object) -> bool:
    """Whether a value is an int or a float, and not a bool."""
    return isinstance(value, int | float) and not isinstance(value, bool)


def _checked_seconds(seconds: float) -> float:
    if not is_number(seconds) or not 0 <= seconds <= MAX_SECONDS:
        raise ValueError(f"seconds must be a number from 0 to {MAX_SECONDS:g}, not {seconds!r}")
    return seconds
