"""The checks of a node's settings, and of the files that they name, for `nebula config check`.

Each check is the function that a starting node calls. None writes a file, listens or sends a request, so the data
directory, the audit log and the ports are not checked. `tests.cli.test_config_check` compares the result with a node's
start for every setting that names a file.
"""

import os
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from nebula.broker.control.securing import beyond_loopback, check_secret_settings, join_token
from nebula.broker.disk.system import System
from nebula.broker.mirrors.sources import SourcesFile
from nebula.broker.network.listeners import Listeners, http_listener
from nebula.broker.security.clients.authentication import parse_rules, uses_oauth
from nebula.broker.security.clients.passwords import read_password
from nebula.broker.security.trust.client_trust import read_client_ca
from nebula.broker.security.trust.secret import read_secrets
from nebula.broker.settings import NodeSettings
from nebula.buckets import InvalidBucket, ObjectStore
from nebula.model import StartRefused


def start_checks(s: NodeSettings, reactor: Any, system: System) -> Iterator[Callable[[], object]]:
    """Yield the checks that apply to these settings. Each raises StartRefused if it fails."""
    yield partial(Listeners, s, reactor)
    yield partial(http_listener, s, reactor)
    yield partial(tier_bucket, s, system)
    yield partial(check_secret_settings, s)
    yield partial(parse_rules, s.certificate_users)
    yield partial(_check_oauth, s)
    if s.secret_file:
        yield partial(read_secrets, s.secret_file)
    if s.join:
        yield partial(join_token, s.join)
    if s.admin_password_file:
        yield partial(read_password, s.admin_password_file)
    if s.client_ca and s.client_tls == "auto" and not s.insecure:
        yield partial(read_client_ca, s.client_ca)
    if s.sources_file:
        yield partial(SourcesFile, s.sources_file)


def tier_bucket(s: NodeSettings, system: System) -> ObjectStore | None:
    """The bucket for tiered storage; None without one.
    No request is made, because a node starts while the store is down."""
    if not s.tier:
        if s.tier_keys_file or s.tier_role:
            raise StartRefused(
                "NEB-1206 --tier-keys-file and --tier-role need a bucket. Add --tier s3://BUCKET/PREFIX."
            )
        return None
    if not s.tier_keys_file and not s.tier_role:
        raise StartRefused(
            "NEB-1206 --tier needs keys. Add --tier-keys-file FILE, or --tier-role to use the role of the machine."
        )
    try:
        return system.bucket(s.tier, s.tier_keys_file or None, s.tier_role)
    except InvalidBucket as error:
        raise StartRefused(f"NEB-1206 --tier: {error}") from error


def check_directory_in_memory(s: NodeSettings) -> None:
    """Called for a new node whose data directory is on tmpfs or ramfs. A trial on loopback may use it, and so may a
    node for which somebody has named it.

    :raises StartRefused: it is only the default, below the working directory.
    """
    if s.data_dir == f"data_{s.node}" and "data_dir" not in s.given and beyond_loopback(s):
        raise StartRefused(
            f"NEB-1201 {os.path.abspath(s.data_dir)} is in memory (tmpfs or ramfs), so a reboot would delete its "
            "records.\nName a directory on a disk with --data-dir. To keep the records in memory, name this one."
        )


def _check_oauth(s: NodeSettings) -> None:
    if uses_oauth(s):
        from nebula.broker.security.clients.bearer import first_keys  # PyJWT takes long to import

        first_keys(s.oauth_keys)
