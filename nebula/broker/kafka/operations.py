"""Authorizes, executes and audits the reports and orders that the node's services declare
(`broker/lifecycle/operations.py`)."""

from collections.abc import Awaitable, Iterable, Mapping, Sequence
from inspect import isawaitable
from typing import Any

from twisted.internet.defer import Deferred

from nebula.broker.control.change_refusals import ConfigRefused, result_or_raise
from nebula.broker.control.controller import OLDER_NODES
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.connection import Caller
from nebula.broker.lifecycle.operations import (
    AdminOperation,
    AdminOrder,
    AdminReport,
    LaterOutcome,
    OrderRequest,
    OrderResult,
    ReportRequest,
)
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.model import NebulaError


class AdminOperations:
    def __init__(self, cluster: ClusterView, authorizer: Authorizer) -> None:
        self._cluster, self._authorizer = cluster, authorizer
        self.reports: dict[str, AdminReport] = {}
        self.orders: dict[str, AdminOrder[Any]] = {}

    def add(self, operations: Iterable[AdminOperation]) -> None:
        for operation in operations:
            known: dict[str, Any] = self.reports if isinstance(operation, AdminReport) else self.orders
            assert operation.name not in known, operation.name
            known[operation.name] = operation

    async def report(self, path: str, reader: Caller) -> object:
        """:raises NebulaError: there is no such report, the reader may not have it, or it cannot be made."""
        report, argument = _find(self.reports, path)
        if isinstance(report.acl.value, tuple):
            operation, resource = report.acl.value
            name = CLUSTER_NAME if resource is Resource.CLUSTER else argument.partition("/")[0]
            self._authorizer.require(reader, operation, resource, name)
        result = report.build(ReportRequest(argument, reader))
        return await result if isawaitable(result) else result

    async def order(self, name: str, value: str, caller: Caller) -> OrderResult | None:
        """Execute an order, and audit its outcome. :raises NebulaError: it is refused, or has failed."""
        order, argument = _find(self.orders, name)
        if order.is_for_group:
            self._authorizer.require(caller, Operation.ALTER_CONFIGS, Resource.GROUP, argument)
        else:
            self._authorizer.require(caller, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
        subjects: Sequence[str] = ()
        try:
            parsed = order.parse(OrderRequest(argument, value, caller))
            subjects = order.subjects(parsed)
            if not self._cluster.finalized(order.since):
                result_or_raise(OLDER_NODES)
            later = await order.run(parsed)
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
