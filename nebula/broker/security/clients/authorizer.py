"""The authorizer: decides from the ACLs whether a principal may perform an operation on a resource."""

from functools import partial

from nebula.addresses import plain_if_address
from nebula.broker.control.identity import Identity
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.refusals import CallRefused
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    ReportRequest,
    admin_report,
)
from nebula.broker.security.clients.audit import Audit
from nebula.broker.settings import NodeSettings, parse_principals
from nebula.cluster.access.acls import (
    CLUSTER_NAME,
    MAX_RULES,
    AccessDecision,
    Acls,
    Operation,
    Requester,
    Resource,
    Rule,
    decide_access,
    describe_rule,
)
from nebula.cluster.access.letter_topics import decide_for_topic, unreadable_topics
from nebula.cluster.access.retry_topics import decide_by_owner
from nebula.errors.permissions import denial_message
from nebula.wire import errors

CODES = {
    Resource.TOPIC: errors.TOPIC_AUTHORIZATION_FAILED,
    Resource.GROUP: errors.GROUP_AUTHORIZATION_FAILED,
    Resource.CLUSTER: errors.CLUSTER_AUTHORIZATION_FAILED,
    Resource.TRANSACTIONAL_ID: errors.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    Resource.DELEGATION_TOKEN: errors.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
    Resource.USER: errors.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
}
NOT_ASKED = -(2**31)
"""The value of an authorized-operations field that was not requested or is unknown (gotcha 33)."""
_CONFIGS = (Operation.DESCRIBE_CONFIGS, Operation.ALTER_CONFIGS)
OPERATIONS = {
    Resource.TOPIC: (
        Operation.READ, Operation.WRITE, Operation.CREATE, Operation.DELETE, Operation.ALTER, Operation.DESCRIBE,
        *_CONFIGS,
    ),
    Resource.GROUP: (Operation.READ, Operation.DELETE, Operation.DESCRIBE, *_CONFIGS),
    Resource.CLUSTER: (
        Operation.CREATE, Operation.ALTER, Operation.DESCRIBE, Operation.CLUSTER_ACTION, Operation.IDEMPOTENT_WRITE,
        *_CONFIGS,
    ),
}  # fmt: skip
"""The operations that exist for a kind of resource."""
ALL_OPERATIONS_MASKS = {
    kind: sum(1 << operation for operation in operations) for kind, operations in OPERATIONS.items()
}
MAX_CACHED_DECISIONS = 20_000
"""The size of the decision cache.
When it is exceeded, the cache is cleared; each decision takes microseconds to recompute."""
MAX_CACHED_NAME_LENGTH = 249
"""The longest resource name whose decision is cached. No topic name is longer, and names are untrusted input."""


def requester(caller: Caller) -> Requester:
    """The caller's identity for ACL matching, with a plain IP address."""
    return Requester(caller.principal, plain_if_address(caller.host.removeprefix("/")))


class Authorizer:
    """Authorizes operations from this node's copy of the ACLs, and caches the decisions until the ACLs change."""

    def __init__(self, cluster: ClusterView, settings: NodeSettings, identity: Identity, audit: Audit) -> None:
        self.cluster, self.audit = cluster, audit
        self._auth = settings.auth
        self._settings = settings
        self._identity = identity
        self.super_users = frozenset(parse_principals(settings.super_users))
        self.needed: set[Rule] = set()
        """The ACLs that have decided a request since this node started."""
        self._version = self._topics_version = -1
        self._decisions: dict[tuple[str, str, Operation, Resource, str | None], bool] = {}

    @property
    def enabled(self) -> bool:
        """Whether authentication is required and ACLs are enforced."""
        identity = self._identity
        return self._auth == "on" or identity.cluster_requires_auth or (identity.auth_required and self._auth == "auto")

    @property
    def auto_create(self) -> bool:
        """Whether topics are created automatically. With authentication, this must be enabled explicitly."""
        return self._settings.auto_create and (not self.enabled or "auto_create" in self._settings.given)

    def fresh(self) -> Acls:
        """Return the current ACLs, clearing the cache if they, or the owner of a retry topic, may have changed."""
        state = self.cluster.state
        acls, topics = state.access.acls, state.topics.version
        if (
            acls.version != self._version
            or topics != self._topics_version
            or len(self._decisions) > MAX_CACHED_DECISIONS
        ):
            self._version, self._topics_version = acls.version, topics
            self._decisions.clear()
            if len(self.needed) > MAX_RULES:
                self.needed &= acls.rules
        return acls

    def may(self, caller: Caller, operation: Operation, resource: Resource, name: str) -> bool:
        """Whether the caller may perform the operation. Everything is allowed when authorization is disabled."""
        if not self.enabled:
            return True
        if self.cluster.is_stale:  # only HTTP is still served, and the user's ACLs may have been removed
            return caller.principal in self.super_users
        self.fresh()
        name = self._acl_name(resource, name)
        key = caller.principal, caller.host, operation, resource, name
        is_allowed = self._decisions.get(key)
        if is_allowed is None:
            is_allowed, rule = self._decide(requester(caller), operation, resource, name)
            if rule is not None:
                self.needed.add(rule)
            if len(name) <= MAX_CACHED_NAME_LENGTH:
                self._decisions[key] = is_allowed
        return is_allowed

    def _acl_name(self, resource: Resource, name: str) -> str:
        return self.cluster.state.topics.acl_name(name) if resource is Resource.TOPIC else name

    def somewhere(self, caller: Caller, operation: Operation, resource: Resource) -> bool:
        """Whether the caller may perform the operation on any resource of this type, existing or not."""
        if not self.enabled:
            return True
        acls = self.fresh()
        key = caller.principal, caller.host, operation, resource, None
        is_allowed = self._decisions.get(key)
        if is_allowed is None:
            is_allowed = caller.principal in self.super_users or acls.somewhere(requester(caller), operation, resource)
            if not is_allowed and resource is Resource.TOPIC:  # a worker may write nothing but its retries
                topics = self.cluster.state.topics.topics.values()
                is_allowed = any(self.may(caller, operation, resource, each.name) for each in topics if each.retries)
            self._decisions[key] = is_allowed
        return is_allowed

    def everywhere(self, caller: Caller, operation: Operation, resource: Resource) -> bool:
        """Whether the caller may perform the operation on every resource of this type, existing or not."""
        is_exempt = not self.enabled or caller.principal in self.super_users
        return is_exempt or self.fresh().everywhere(requester(caller), operation, resource)

    @admin_report("hidden/", AdminAcl.BY_CONTENT)
    def _is_hiding(self, request: ReportRequest) -> bool:
        """Whether ACLs hide any `topics` or `groups` from the reader, existing or not."""
        resource = {"topics": Resource.TOPIC, "groups": Resource.GROUP}.get(request.argument)
        if resource is None:
            raise CallRefused(errors.INVALID_REQUEST, "ask for hidden/topics or hidden/groups")
        return not self.everywhere(request.reader, Operation.DESCRIBE, resource)

    def denied(self, caller: Caller, operation: Operation, resource: Resource, name: str) -> str:
        """Write a denial to the audit log, and return the error message for the client."""
        self.audit.denied(caller, operation.name, f"{resource.name}:{name}")
        return self.explain(caller, operation, resource, name)

    def explain(self, caller: Caller, operation: Operation, resource: Resource, name: str) -> str:
        """The error message for a denial. It names the ACL to remove or to add."""
        rule, name = self.verdict(requester(caller), operation, resource, name).rule, self._acl_name(resource, name)
        if operation is Operation.READ and resource is Resource.TOPIC and (topic := self.cluster.topic(name)):
            decide = partial(decide_access, self.cluster.state.access.acls, self.super_users, requester(caller))
            name = next(unreadable_topics(name, topic.own, decide), name)
        denying_acl = describe_rule(rule) if rule is not None and not rule.allow else ""
        return denial_message(caller.principal, operation.name, resource.name, name, denying_acl)

    def require(self, caller: Caller, operation: Operation, resource: Resource, *names: str) -> None:
        """Require the operation on all named resources.

        :raises CallRefused: it is denied on one of them, which is audited.
        """
        for name in names:
            if not self.may(caller, operation, resource, name):
                raise CallRefused(CODES[resource], self.denied(caller, operation, resource, name))

    def allowed(self, caller: Caller, resource: Resource, name: str = CLUSTER_NAME) -> int:
        """The caller's authorized operations on a resource, as a bit mask (KIP-430). Without authorization, all that
        apply to the resource.
        """
        if not self.enabled:
            return ALL_OPERATIONS_MASKS[resource]
        return sum(1 << each for each in OPERATIONS[resource] if self.may(caller, each, resource, name))

    def verdict(self, client: Requester, operation: Operation, resource: Resource, name: str) -> AccessDecision:
        """The access decision with its reason, for display."""
        return self._decide(client, operation, resource, self._acl_name(resource, name))

    def _decide(self, client: Requester, operation: Operation, resource: Resource, name: str) -> AccessDecision:
        state = self.cluster.state
        decide = partial(decide_access, state.access.acls, self.super_users, client)
        owner = state.topics.retry_owner(name) if resource is Resource.TOPIC else None
        if owner is not None:
            return decide_by_owner(owner, operation, decide)
        topic = state.topics.topics.get(name) if resource is Resource.TOPIC else None
        return (
            decide(operation, resource, name) if topic is None else decide_for_topic(name, topic.own, operation, decide)
        )
