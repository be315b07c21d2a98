"""Options and keys for commands that take `s3://` URLs."""

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

if TYPE_CHECKING:
    from nebula.buckets import S3Bucket

RETRIES = 25
"""About 14 s, and rarely under 6: enough for a restart of the store,
while a wrong address still fails within half a minute."""
TIMEOUT_S = 120.0
"""See `nebula.buckets.TIMEOUT_S`. A command has nothing else to do meanwhile, so it waits longer than a node."""


def bucket_options[F: Callable[..., Any]](command: F) -> F:
    """Add the parameters `s3_keys_file` and `s3_role`."""
    role = click.option("--s3-role", is_flag=True, help="For s3:// URLs without keys: use this machine's cloud role.")
    keys = click.option(
        "--s3-keys-file",
        type=click.Path(),
        help="For s3:// URLs: a file of AWS_*=value lines with the endpoint and keys. Default: the AWS_* variables.",
    )
    return keys(role(command))


def is_url(text: str) -> bool:
    """Whether an argument is meant as a URL. A misspelled one must not become the name of a directory."""
    scheme, colon, rest = text.partition(":")
    return bool(colon) and (scheme.lower() == "s3" or (len(scheme) > 1 and scheme.isalnum() and rest.startswith("//")))


def bucket_at(url: str, keys_file: str | None, use_role: bool) -> S3Bucket:
    """:raises click.UsageError: the URL or the keys are invalid or missing."""
    from nebula.buckets import InvalidBucket, open_bucket

    try:
        return open_bucket(url, keys_file, use_role, environ=os.environ, retries=RETRIES, timeout_s=TIMEOUT_S)
    except InvalidBucket as invalid:
        raise click.UsageError(str(invalid)) from invalid
