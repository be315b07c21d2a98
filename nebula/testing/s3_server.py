"""Runs an S3 server with dummy keys, which tests and storms can kill, restart and freeze.

The program is `minio` or `moto_server`; Nebula includes neither. moto keeps its objects in memory and accepts any keys.
So it runs behind a relay, and the relay is killed in its place.
"""

import asyncio
import itertools
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from http.client import HTTPConnection
from pathlib import Path
from typing import Self

from nebula.buckets import ObjectStore, StoreError, open_bucket
from nebula.testing.processes import ClusterFailed, eventually

BUCKET = "events"
ACCESS_KEY = "dummy-access-key"
SECRET_KEY = "dummy-secret-key"


def reserve_port(host: str = "127.0.0.1") -> socket.socket:
    """A bound socket that does not listen. It keeps outgoing connections off the port while the server is down."""
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind((host, 0))
    return reservation


def _status(port: int, method: str, path: str) -> int:
    connection = HTTPConnection("127.0.0.1", port, timeout=10)
    try:
        connection.request(method, path)
        return connection.getresponse().status
    finally:
        connection.close()


class S3Process:
    """A server with one empty bucket. It runs within a `with` block, or from `start` to `close`."""

    def __init__(self, program: str | Path, host: str = "127.0.0.1", directory: str | None = None) -> None:
        """The server's files are in a new folder of `directory`, or of the temporary directory."""
        self._program = program
        self._host = host
        self.checks_keys = not Path(program).name.startswith("moto")
        self._folder = Path(tempfile.mkdtemp(prefix="nebula-s3-", dir=directory))
        self._reservation = reserve_port(host)
        self._port: int = self._reservation.getsockname()[1]
        self._process: subprocess.Popen[bytes] | None = None
        self._moto: subprocess.Popen[bytes] | None = None
        self._moto_port = 0
        self._is_frozen = False
        self._prefixes = itertools.count(1)
        self.url = f"s3://{BUCKET}"
        self.environ = {
            "AWS_ENDPOINT_URL": f"http://{host}:{self._port}",
            "AWS_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
        }
        self.keys_file = str(self._folder / "s3.env")
        Path(self.keys_file).touch(0o600)
        Path(self.keys_file).write_text("".join(f"{name}={value}\n" for name, value in self.environ.items()))
        (self._folder / "data" / BUCKET).mkdir(parents=True)

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def new_url(self) -> str:
        """A URL with a prefix that no other test of this server has."""
        return f"{self.url}/test-{next(self._prefixes)}"

    def open(self, url: str | None = None) -> ObjectStore:
        return open_bucket(url or self.url, self.keys_file)

    def _spawn(self, *argv: object, **environ: str) -> subprocess.Popen[bytes]:
        with open(self._folder / "log", "ab") as log:
            return subprocess.Popen([str(each) for each in argv], env=os.environ | environ, stdout=log, stderr=log)

    def start(self) -> None:
        """Start the server, also after `kill`, and wait until it serves the bucket.
        The port and the objects stay the same."""
        if self._process is not None:
            return
        if self.checks_keys:
            self._process = self._spawn(
                *(self._program, "server", "--quiet", "--address", f"{self._host}:{self._port}"),
                *("--certs-dir", self._folder / "certs", self._folder / "data"),
                MINIO_ROOT_USER=ACCESS_KEY,
                MINIO_ROOT_PASSWORD=SECRET_KEY,
                MINIO_UPDATE="off",
                MINIO_BROWSER="off",
            )
        else:
            self._start_moto()
            self._process = self._spawn(sys.executable, "-m", __name__, self._host, self._port, self._moto_port)
        store = open_bucket(self.url, self.keys_file, timeout_s=5)
        eventually("the S3 server serves its bucket", lambda: self._serves(store))

    def _serves(self, store: ObjectStore) -> bool:
        assert self._process is not None
        if self._process.poll() is not None:
            raise ClusterFailed(f"the S3 server has exited:\n{(self._folder / 'log').read_text()[-2000:]}")
        try:
            store.folders("")
        except StoreError:
            return False
        return True

    def _start_moto(self) -> None:
        if self._moto is None:
            with reserve_port() as reservation:
                self._moto_port = reservation.getsockname()[1]
                self._moto = self._spawn(self._program, "-H", "127.0.0.1", "-p", self._moto_port)
                eventually("moto has a bucket", lambda: _status(self._moto_port, "PUT", f"/{BUCKET}") == 200)

    def kill(self) -> None:
        """Kill the server: connections are reset, and new ones are refused."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process, self._is_frozen = None, False

    def freeze(self) -> None:
        """Suspend the server: requests get no response, and may take effect after `thaw`."""
        if self._process is not None and not self._is_frozen:
            self._process.send_signal(signal.SIGSTOP)
            os.waitpid(self._process.pid, os.WUNTRACED)  # its threads can respond until all of them have stopped
            self._is_frozen = True

    def thaw(self) -> None:
        if self._process is not None:
            self._process.send_signal(signal.SIGCONT)
            self._is_frozen = False

    def close(self, keep_files: bool = False) -> None:
        """Stop the server and, by default, delete its objects."""
        self.kill()
        if self._moto is not None:
            self._moto.kill()
            self._moto.wait()
        self._reservation.close()
        if not keep_files:
            shutil.rmtree(self._folder, ignore_errors=True)


async def _relay(host: str, port: int, target_port: int) -> None:
    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while data := await reader.read(1 << 16):
                writer.write(data)
                await writer.drain()
        finally:
            writer.close()

    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        target_reader, target_writer = await asyncio.open_connection("127.0.0.1", target_port)
        await asyncio.gather(copy(reader, target_writer), copy(target_reader, writer), return_exceptions=True)

    await (await asyncio.start_server(connected, host, port)).serve_forever()


if __name__ == "__main__":
    asyncio.run(_relay(sys.argv[1], int(sys.argv[2]), int(sys.argv[3])))
