"""FirstStart: after a node has generated the cluster secret, saves the administrator's context and logs that, without any secret."""

from __future__ import annotations

import os
from typing import Any

from twisted.logger import Logger

from nebula.addresses import text_of
from nebula.broker.control.securing import secret_path
from nebula.broker.trust.secret import read_secrets
from nebula.cli import login
from nebula.ports import Ports


class FirstStart:
    """Attached to a node that made its secret at this start."""

    log = Logger()

    def __init__(self, node: Any) -> None:
        self._node = node

    def begin(self) -> None:
        """Nothing is needed."""

    def ready(self) -> None:
        """The node serves clients: say how to reach it."""
        s = self._node.settings
        path = os.path.abspath(secret_path(s))
        at = ("127.0.0.1" if s.host in ("0.0.0.0", "::") else s.host, Ports.of(s.port).clients)
        try:
            hint = f"Credentials for the nebula command were saved in {login.keep(read_secrets(path), (text_of(at),))}."
        except OSError:
            hint = f"To connect to it, run `nebula login {path} -b {text_of(at)}`."
        self.log.warn("{node} is secured. {told}", node=s.node, hint=hint)
        self.log.warn("To add a node, run `nebula token create`. It prints the command to run on the new machine.")

    def stopping(self) -> None:
        """Nothing runs."""

    def end(self) -> None:
        """Nothing is to be waited for."""
