"""Authorizes, executes and audits the reports and orders that the node's services declare
(`broker/lifecycle/operations.py`)."""

from collections.abc import Awaitable, Iterable, Mapping, Sequence
from inspect import isawaitable

from twisted.internet.defer import Deferred

from nebula.broker.control.change_refusals import ConfigRefused, result_or_raise
from nebula.broker.control.controller import OLDER_NODES
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.connection import Caller
from nebula.broker.lifecycle.operations import (
    AdminOperation,
    LaterOutcome,
    OrderRequest,
    OrderResult,
    ReportRequest,
)
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import Resource
from nebula.model import NebulaError


class AdminOperations:
    def __init__(self, cluster: ClusterView, authorizer: Authorizer) -> None:
        self._cluster, self._authorizer = cluster, authorizer
        self._declared: dict[str, dict[str, AdminOperation]] = {"report": {}, "order": {}}

    def add(self, operations: Iterable[AdminOperation]) -> None:
        for operation in operations:
            assert operation.name not in self._declared[operation.kind], operation.name
            self._declared[operation.kind][operation.name] = operation

    def _authorize(self, kind: str, name: str, caller: Caller) -> tuple[AdminOperation, str]:
        """The operation for a name, and its argument. :raises NebulaError: there is none, or it is denied."""
        operation, argument = _find(self._declared[kind], name)
        names = {Resource.TOPIC: argument.partition("/")[0], Resource.GROUP: argument}
        for acl in operation.required_acls(names.__getitem__):
            self._authorizer.require(caller, *acl)
        return operation, argument

    async def report(self, path: str, reader: Caller) -> object:
        """:raises NebulaError: there is no such report, the reader may not have it, or it cannot be made."""
        report, argument = self._authorize("report", path, reader)
        result = report.run(ReportRequest(argument, reader))
        return await result if isawaitable(result) else result

    async def order(self, name: str, value: str, caller: Caller) -> OrderResult | None:
        """Execute an order, and audit its outcome. :raises NebulaError: it is refused, or has failed."""
        order, argument = self._authorize("order", name, caller)
        subjects: Sequence[str] = ()
        try:
            parsed = order.parse(OrderRequest(argument, value, caller))
            subjects = order.subjects(parsed)
            if not self._cluster.finalized(order.since):
                result_or_raise(OLDER_NODES)
            later: LaterOutcome | OrderResult | None = await order.run(parsed)
        except NebulaError as error:
            self._authorizer.audit.changed(caller, order.audit_name, subjects, str(error) or error.code)
            raise
        if not isinstance(later, LaterOutcome):
            self._authorizer.audit.changed(caller, order.audit_name, subjects)
            return later
        if later.outcome is not None:
            Deferred.fromCoroutine(self._audit_later(caller, order.audit_name, subjects, later.outcome))
        return None

    async def _audit_later(self, caller: Caller, what: str, subjects: Sequence[str], outcome: Awaitable[None]) -> None:
        refused = ""
        try:
            await outcome
        except NebulaError as error:
            refused = str(error) or error.code
        self._authorizer.audit.changed(caller, what, subjects, refused)


def _find[T](operations: Mapping[str, T], name: str) -> tuple[T, str]:
    """The operation for a name, and its argument. :raises ConfigRefused: there is none."""
    if name in operations:
        return operations[name], ""
    prefixes = [each for each in operations if each[-1:] in ("/", "") and name.startswith(each)]
    if not prefixes:
        raise ConfigRefused(f"this node does not support the operation {name[:100]!r}")
    prefix = max(prefixes, key=len)
    return operations[prefix], name.removeprefix(prefix)
