"""Join tokens, with which new nodes obtain the cluster secret."""

from collections.abc import Callable
from hmac import compare_digest

from nebula.broker.control.change_refusals import result_or_raise
from nebula.broker.control.view import ClusterView
from nebula.broker.security.cluster_secret.report_types import JoinTokenRow
from nebula.broker.security.trust.token import TOKEN_LIFETIME_S, digest_of
from nebula.cluster.access.tokens import AddCountedJoinToken, AddJoinToken, RevokeJoinToken, UseJoinToken


class Invitations:
    """The join tokens that this node accepts.

    They are part of the cluster's state, so they survive restarts and a revocation reaches nodes that were down. The
    controller counts each joining node before that gets the secret, so two nodes cannot both use a token for one.
    """

    def __init__(self, view: ClusterView, wall_ms: Callable[[], int], secret: Callable[[], str]) -> None:
        """:param secret: returns the name of the cluster secret in use."""
        self._view = view
        self._wall_ms = wall_ms
        self._secret_name = secret

    async def add(self, token_id: str, digest: str, nodes: int) -> None:
        """Accept the token with this id and digest for an hour."""
        token = token_id, digest, self._secret_name(), self._wall_ms() + int(TOKEN_LIFETIME_S * 1000)
        result_or_raise(await self._view.submit(AddCountedJoinToken(*token, nodes)))

    async def revoke(self, token_id: str) -> None:
        result_or_raise(await self._view.submit(RevokeJoinToken(token_id)))

    async def admit(self, token_id: str, secret: str, claim: str) -> bool:
        """Count a joining node, and return whether its token admits it.

        :param claim: a random value that the node repeats if it has to try again.
        :raises ControllerUnreachable: the node may or may not have been counted.
        """
        token, digest = self._valid_tokens().get(token_id), digest_of(claim)
        if token is None or not compare_digest(token.digest.encode(), digest_of(secret).encode()):
            return False
        if not isinstance(token, AddCountedJoinToken):
            return True
        if not claim or not token.admits(digest):
            return False
        return "error" not in await self._view.submit(UseJoinToken(token_id, digest))

    def rows(self) -> list[JoinTokenRow]:
        """The valid tokens, for `nebula token list`."""
        now = self._wall_ms()
        return [
            {
                "id": each.token_id,
                "left_s": round((each.expires_ms - now) / 1000),
                "nodes_left": each.nodes - len(each.claims) if isinstance(each, AddCountedJoinToken) else None,
            }
            for each in self._valid_tokens().values()
        ]

    def _valid_tokens(self) -> dict[str, AddJoinToken]:
        # A node that has not caught up may lack a revocation, so it accepts no token.
        tokens = self._view.state.access.join_tokens.rows if self._view.caught_up else {}
        return {
            token_id: token
            for token_id, token in tokens.items()
            if token.expires_ms > self._wall_ms() and token.secret == self._secret_name()
        }
