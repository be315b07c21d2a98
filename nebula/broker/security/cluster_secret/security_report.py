"""The report on how well a node is secured, which `nebula doctor` requests."""

from collections.abc import Iterable, Mapping

from nebula.broker.kafka.connection import ANONYMOUS, KafkaConnection
from nebula.broker.security.cluster_secret.report_types import TrustReport
from nebula.broker.security.trust.client_trust import client_authorities
from nebula.broker.security.trust.node_trust import NodeTrust
from nebula.broker.security.trust.stage import SecurityStage
from nebula.broker.security.trust.token import authority_of
from nebula.model import NodeName

MAX_LISTED_ADDRESSES = 3
"""The maximum number of client addresses in the report."""


def security_report(
    trust: NodeTrust | None,
    others: Mapping[NodeName, SecurityStage],
    clients: Iterable[KafkaConnection],
    *,
    auth_required: bool,
    reached_at: str,
) -> TrustReport:
    """Report a node's secrets, and its peers and clients that are not secured.

    :param others: the verified stages of the other registered nodes.
    :param auth_required: whether clients must authenticate.
    :param reached_at: an address that other machines may reach; empty if there is none.
    """
    insecure_clients = [each for each in clients if each.certificate is None or each.principal == ANONYMOUS]
    open_peers = sorted(name for name, stage in others.items() if stage is SecurityStage.OPEN)
    return {
        "stage": trust.stage if trust is not None else SecurityStage.OPEN,
        "secret": trust.secrets[0].name if trust is not None else None,
        "accepts": [secret.name for secret in trust.secrets[1:]] if trust is not None else [],
        "number": max(secret.number for secret in trust.secrets) if trust is not None else 0,
        "certificate": client_authorities(trust.secrets[:1]).decode() if trust is not None else None,
        "authority": authority_of(trust.secrets[0]) if trust is not None else None,
        "without": open_peers if trust is not None else [],
        "guarded": auth_required,
        "open_clients": len(insecure_clients),
        "from": sorted({each.address for each in insecure_clients})[:MAX_LISTED_ADDRESSES],
        "reached_at": reached_at,
    }
