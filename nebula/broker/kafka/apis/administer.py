"""Administer, the private API that carries all reports and orders.

It uses the client's authentication, and works from machines that cannot reach the HTTP port. ApiVersions lists it only
for Nebula's client. A request has a *subject*: the cluster, a topic or a group. Besides the ACLs that its operation
declares, a report needs DESCRIBE_CONFIGS on the subject, and an order ALTER_CONFIGS.
"""

import json
from dataclasses import dataclass

from nebula.broker.control.change_refusals import ConfigRefused, UnknownTopic
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.apis.config_codes import RESOURCE_BROKER, RESOURCE_GROUP, RESOURCE_TOPIC
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.operations import AdminOperations
from nebula.broker.kafka.refusals import CODES, CallRefused, code_of, message_of
from nebula.broker.kafka.request_checks import CONFIG_RESOURCES
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.topics import validate_name
from nebula.model import NebulaError
from nebula.records.worker_orders import ORDERS_PATH
from nebula.wire import bodies

JOBS_PATH = "jobs/"
"""The prefix of the operations on a group. They are refused with error codes."""
PREFIXES: dict[int, tuple[str, ...]] = {
    RESOURCE_BROKER: ("",),
    RESOURCE_TOPIC: ("scheduled/", "retention/", "released/", "lifetime/"),
    RESOURCE_GROUP: (JOBS_PATH,),
}
"""The prefixes of the reports that each type of subject has. Any other is null."""
FOR_APPLICATIONS = ORDERS_PATH, "hidden/"
"""The prefixes of the reports that need no permission on their subject."""


@dataclass(eq=False, repr=False)
class AdministerApi:
    """Checks a request's subject, and turns the outcome of its operation into a response."""

    cluster: ClusterView
    authorizer: Authorizer
    operations: AdminOperations

    async def administer(
        self, body: bodies.AdministerRequest, version: int, caller: Caller
    ) -> bodies.AdministerResponse:
        try:
            self._check_subject(body, caller)
            if body["is_order"]:
                result = await self.order(body, caller)
            else:
                has_report = body["name"].startswith(PREFIXES.get(body["subject_type"], ()))
                result = await self.report(body["name"], caller) if has_report else None
        except NebulaError as error:
            return {"error_code": code_of(error), "error_message": message_of(error), "result": b""}
        return {"error_code": 0, "error_message": None, "result": json.dumps(result).encode()}

    def _check_subject(self, body: bodies.AdministerRequest, caller: Caller) -> None:
        kind, name = body["subject_type"], body["subject_name"]
        if body["is_order"] or not body["name"].startswith(FOR_APPLICATIONS):
            operation = Operation.ALTER_CONFIGS if body["is_order"] else Operation.DESCRIBE_CONFIGS
            resource = CONFIG_RESOURCES.get(kind, Resource.CLUSTER)
            self.authorizer.require(caller, operation, resource, CLUSTER_NAME if resource is Resource.CLUSTER else name)
        if kind == RESOURCE_BROKER and name not in ("", str(self.cluster.my_id)):
            raise ConfigRefused(f"this is node {self.cluster.my_id}, not node {name}")
        if kind == RESOURCE_TOPIC and self.cluster.topic(name) is None:
            validate_name(name)
            raise UnknownTopic(f"unknown topic {name}")

    async def report(self, path: str, caller: Caller) -> object:
        """A report, or an object with the field `error`. :raises NebulaError: a report on jobs is refused."""
        try:
            return await self.operations.report(path, caller)
        except NebulaError as error:
            if path.startswith(JOBS_PATH) and isinstance(error, (CallRefused, *CODES)):
                raise
            return {"error": {"code": error.code, "text": str(error)}}

    async def order(self, body: bodies.AdministerRequest, caller: Caller) -> object:
        """Execute an order, and return its result. :raises NebulaError: it is refused, or has failed."""
        is_for_group = body["subject_type"] == RESOURCE_GROUP and body["name"].startswith(JOBS_PATH)
        subject = body["subject_type"], body["subject_name"]
        if not is_for_group and subject != (RESOURCE_BROKER, str(self.cluster.my_id)):
            raise ConfigRefused("An administrative operation must name the node that receives it.")
        try:
            result = await self.operations.order(body["name"], body["value"], caller)
        except NebulaError as error:
            if is_for_group:
                raise
            raise ConfigRefused(str(error)) from error
        return None if result is None else result.value
