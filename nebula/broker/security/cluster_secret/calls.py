"""The calls between nodes that concern the cluster secret. No third node may see them."""

from nebula.broker.calls.declaration import CONNECTION_ORDER, READ_ONLY, ReceiverChecks, peer_call
from nebula.model import NebulaError, NodeName


@peer_call("rotate", ReceiverChecks("the secret's rank, and the step"), NebulaError, is_relayed=False)
def rotate_secret(sender: NodeName, secret: str, expelled: list[NodeName], step: int, /) -> int:
    """Pass on a new secret, and the caller's step of the rotation. Returns the receiver's step."""


@peer_call("secrets_writable", CONNECTION_ORDER, timeout_s=3.0, is_relayed=False)
def try_writing_secrets() -> str:
    """Test whether the receiver can rewrite its secret file. Returns the error, or an empty string."""


@peer_call("expelled", CONNECTION_ORDER, is_relayed=False)
def announce_expulsion() -> None:
    """Tell the receiver to hand over its leaderships and stop."""


@peer_call("former", READ_ONLY, is_relayed=False)
def get_cross_signed_certificates() -> str:
    """The certificates for clients that trust the authority from before a rotation, as PEM."""
