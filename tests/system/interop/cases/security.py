"""ACLs, tokens, quotas, SCRAM users and transactions, where none are configured."""

from collections.abc import Iterator

from tests.support.apis import Api
from tests.system.interop.cases.base import Case

ACCEPTED: dict[str, str] = {}
ANY = {"resource_type_filter": 1, "pattern_type_filter": 1, "operation": 1, "permission_type": 1}
RULE = {
    "resource_type": 2, "resource_name": "judged", "resource_pattern_type": 3, "principal": "User:a", "host": "*",
    "operation": 3, "permission_type": 3,
}  # fmt: skip


def cases() -> Iterator[Case]:
    for version in (1, 3):
        yield f"describe ACLs v{version}", Api.DescribeAcls, version, ANY
        yield f"create ACLs v{version}", Api.CreateAcls, version, {"creations": [RULE, RULE]}
        yield f"delete ACLs v{version}", Api.DeleteAcls, version, {"filters": [ANY]}
        yield f"create a token v{version}", Api.CreateDelegationToken, version, {"max_lifetime_ms": -1}
        yield f"describe tokens v{version}", Api.DescribeDelegationToken, version, {"owners": None}
    yield "renew a token", Api.RenewDelegationToken, 2, {"hmac": b"x", "renew_period_ms": 5}
    yield "expire a token", Api.ExpireDelegationToken, 2, {"hmac": b"x", "expiry_time_period_ms": 5}
    yield "all quotas", Api.DescribeClientQuotas, 1, {"components": []}
    yield (
        "a user's quotas",
        Api.DescribeClientQuotas,
        0,
        {"components": [{"entity_type": "user", "match_type": 0, "match": "a"}]},
    )
    yield "all SCRAM users", Api.DescribeUserScramCredentials, 0, {"users": None}
    yield (
        "SCRAM users by name",
        Api.DescribeUserScramCredentials,
        0,
        {"users": [{"name": "a"}, {"name": "a"}, {"name": "b"}]},
    )
    yield "a coordinator of transactions", Api.FindCoordinator, 3, {"key": "a", "key_type": 1}
    yield "describe transactions", Api.DescribeTransactions, 0, {"transactional_ids": ["a", ""]}
    yield "list transactions", Api.ListTransactions, 0, {}
    yield (
        "list transactions by state",
        Api.ListTransactions,
        2,
        {"state_filters": ["Ongoing", "ongoing"], "producer_id_filters": [5]},
    )
