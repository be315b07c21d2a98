"""The S3 server of the tests, on loopback: MinIO, or moto where `tests.support.tools` cannot install that."""

import atexit
from functools import cache

from nebula.testing.s3_server import S3Process
from tests.support.tools import s3_server_program


class S3Server(S3Process):
    """A server whose program is installed on first use."""

    def __init__(self) -> None:
        super().__init__(s3_server_program())


@cache
def shared_server() -> S3Server:
    """One running server for all tests of this process. Each takes a `new_url`, and leaves the server running."""
    server = S3Server()
    atexit.register(server.close)
    server.start()
    return server
