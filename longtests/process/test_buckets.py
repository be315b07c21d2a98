"""`nebula.buckets` against a real S3 server."""

from __future__ import annotations

import os
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from longtests.s3_server import shared_server
from nebula.buckets import ObjectMissing, StoreError, open_bucket
from nebula.testing.s3_server import ACCESS_KEY, SECRET_KEY, reserve_port


class BucketTests(SynchronousTestCase):
    """The contract of `ObjectStore`."""

    def setUp(self) -> None:
        self.server = shared_server()
        self.url = self.server.new_url()
        self.store = self.server.open(self.url)
        reservation = reserve_port()
        self.addCleanup(reservation.close)
        self.dead_endpoint = f"http://127.0.0.1:{reservation.getsockname()[1]}"

    def test_objects(self) -> None:
        """If this failed, a listing would miss objects, or include those of a folder with a similar name."""
        for name, data in {"1/b/x": b"abc", "1/a/y": bytearray(), "1/z": memoryview(b"abc")[1:], "10/z": b"z"}.items():
            self.store.put(name, data)
        self.assertEqual([each[:2] for each in self.store.list("1")], [("1/a/y", 0), ("1/b/x", 3), ("1/z", 2)])
        self.assertEqual(self.store.list("1/"), self.store.list("1"))
        self.assertEqual((self.store.folders(""), self.store.folders("1")), (["1", "10"], ["a", "b"]))
        self.assertEqual(self.store.get("1/z"), b"bc")
        self.store.delete(["1/z", "absent", "1/a/y"])
        self.store.delete(["absent"])
        self.assertEqual([each.name for each in self.store.list("")], ["1/b/x", "10/z"])
        self.assertRaises(ObjectMissing, self.store.get, "1/z")

    def test_missing_bucket(self) -> None:
        """If this failed, a misspelled bucket would look like an empty one."""
        store = self.server.open("s3://absent/prod")
        for call, argument in ((store.get, "a"), (store.list, ""), (store.delete, ["a"])):
            error = self.assertRaises(StoreError, call, argument)
            self.assertNotIsInstance(error, ObjectMissing)
            self.assertRegex(str(error), r"\ACannot \w+ s3://absent/prod.*NoSuchBucket.*\Z")

    def test_outages(self) -> None:
        """If this failed, a request to a stalled or dead store would hang, or the store would stay unusable afterwards."""
        self.store.put("a", b"kept")
        impatient = open_bucket(self.url, self.server.keys_file, timeout_s=0.3)
        self.addCleanup(self.server.start)
        self.addCleanup(self.server.thaw)
        self.server.freeze()
        self.assertIn("did not respond in time", str(self.assertRaises(StoreError, impatient.get, "a")))
        self.server.kill()
        self.assertIn("the connection to", str(self.assertRaises(StoreError, self.store.get, "a")))
        self.server.start()
        self.assertEqual(self.store.get("a"), b"kept")

    def test_changed_keys_file(self) -> None:
        """If this failed, rotating keys would need a restart, or a half-written file would interrupt the store."""
        path = Path(self.mktemp())
        valid = "".join(f'export {name}="{value}"  # a comment\r\n' for name, value in self.server.environ.items())
        path.write_text(valid.replace(self.server.environ["AWS_ENDPOINT_URL"], self.dead_endpoint))
        store = open_bucket(self.url, str(path))
        self.assertRaises(StoreError, store.list, "")
        path.write_text(valid, "utf-16")
        store.put("a", b"1")
        path.write_text("")
        self.assertEqual(store.get("a"), b"1")
        path.unlink()
        self.assertEqual(store.get("a"), b"1")

    def test_wrong_keys(self) -> None:
        """If this failed, a key would appear in logs. moto accepts any keys, so there the missing bucket is the error."""
        for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
            store = open_bucket("s3://absent", None, environ=self.server.environ | {name: "wrong-value"})
            message = str(self.assertRaises(StoreError, store.list, ""))
            self.assertRegex(
                message, "InvalidAccessKeyId|SignatureDoesNotMatch" if self.server.checks_keys else "NoSuch"
            )
            self.assertNotRegex(message, f"wrong-value|{ACCESS_KEY}|{SECRET_KEY}")

    def test_keys_file_overrides_environment(self) -> None:
        """If this failed, variables meant for another program would redirect a node's uploads or invalidate its keys."""
        others = {"AWS_ENDPOINT_URL_S3": self.dead_endpoint, "AWS_SESSION_TOKEN": "x", "AWS_SKIP_SIGNATURE": "true"}
        with mock.patch.dict(os.environ, others):
            self.server.open(self.url).put("a", b"1")
        self.assertEqual(self.store.get("a"), b"1")
