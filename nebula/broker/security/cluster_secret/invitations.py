"""Join tokens, with which new nodes obtain the cluster secret."""

from __future__ import annotations

from collections.abc import Callable
from hmac import compare_digest

from nebula.broker.control.change_refusals import result_or_raise
from nebula.broker.control.view import ClusterView
from nebula.broker.security.cluster_secret.report_types import JoinTokenRow
from nebula.broker.security.trust.token import TOKEN_LIFETIME_S
from nebula.cluster.access.tokens import AddJoinToken, JoinTokenCommand, JoinTokens, RevokeJoinToken
from nebula.levels import JOIN_TOKEN_COMMANDS


class Invitations:
    """The join tokens that this node accepts.

    They are part of the cluster's state, so they survive restarts and a revocation reaches nodes that were down.
    Until level 5 is finalized, `nebula token` gives them to each node, which keeps them in memory.
    """

    def __init__(self, view: ClusterView, wall_ms: Callable[[], int], secret: Callable[[], str]) -> None:
        """:param secret: returns the name of the cluster secret in use."""
        self._view = view
        self._wall_ms = wall_ms
        self._secret_name = secret
        self._in_memory = JoinTokens()

    async def add(self, token_id: str, digest: str) -> None:
        """Accept the token with this id and digest for an hour."""
        await self._apply(
            AddJoinToken(token_id, digest, self._secret_name(), self._wall_ms() + int(TOKEN_LIFETIME_S * 1000))
        )

    async def revoke(self, token_id: str) -> None:
        self._in_memory.apply(RevokeJoinToken(token_id))
        await self._apply(RevokeJoinToken(token_id))

    async def _apply(self, command: JoinTokenCommand) -> None:
        if self._view.finalized(JOIN_TOKEN_COMMANDS):
            result_or_raise(await self._view.submit(command))
        else:
            self._in_memory.apply(command)

    def admits(self, token_id: str, digest: str) -> bool:
        """Whether a valid token has this ID and digest."""
        token = self._valid_tokens().get(token_id)
        return token is not None and compare_digest(token.digest.encode(), digest.encode())

    def rows(self) -> list[JoinTokenRow]:
        """The valid tokens, for `nebula token list`."""
        now = self._wall_ms()
        return [
            {"id": each.token_id, "left_s": round((each.expires_ms - now) / 1000)}
            for each in self._valid_tokens().values()
        ]

    def _valid_tokens(self) -> dict[str, AddJoinToken]:
        # A node that has not caught up may lack a revocation, so it accepts no replicated token.
        replicated = self._view.state.access.join_tokens.rows if self._view.caught_up else {}
        return {
            token_id: token
            for token_id, token in (self._in_memory.rows | replicated).items()
            if token.expires_ms > self._wall_ms() and token.secret == self._secret_name()
        }
