"""Saves the administrator's context after a node has generated the cluster secret, and logs how to connect."""

import os
from typing import TYPE_CHECKING

from twisted.logger import Logger

from nebula.addresses import text_of
from nebula.broker.control.securing import secret_path
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.security.trust.secret import read_secrets
from nebula.cli import context_files
from nebula.cli.commands import login
from nebula.ports import Ports

if TYPE_CHECKING:
    from nebula.broker.node import NebulaNode


class FirstStart(NodeService):
    """A child of a node that has generated its secret at this start."""

    name = "first_start"
    log = Logger()

    def __init__(self, node: NebulaNode) -> None:
        self._node = node

    def ready(self) -> None:
        """Save the context, now that the node serves clients."""
        settings = self._node.settings
        path = os.path.abspath(secret_path(settings))
        address = (
            "127.0.0.1" if settings.host in ("0.0.0.0", "::") else settings.host,
            Ports.of(settings.port).clients,
        )
        if settings.admin_password_file:
            # The operator has the password, and the one that is derived from the secret would be refused.
            self.log.info("{node} has generated the cluster secret in {path}", node=settings.node, path=path)
            return
        try:
            former = context_files.set_aside(context_files.ADMIN)
            context_path = login.save_login(read_secrets(path), (text_of(address),))
            hint = f"Credentials for the nebula command were saved in {context_path}."
            hint += f" The former ones are now the context {former.name}." if former else ""
        except OSError:
            hint = f"To connect to it, run `nebula login {path} -b {text_of(address)}`."
        self.log.warn("{node} is secured. {hint}", node=settings.node, hint=hint)
        self.log.warn("To add a node, run `nebula token create`. It prints the command to run on the new machine.")
