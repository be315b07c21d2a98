"""`nebula.buckets` against a real S3 server."""

import io
import os
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.buckets import NODE_RETRIES, ObjectMissing, StoreError, open_bucket
from nebula.testing.s3_server import ACCESS_KEY, SECRET_KEY, reserve_port
from tests.support import s3_proxy
from tests.support.s3_proxy import S3Proxy
from tests.support.s3_server import shared_server

TIER = "full"
NEEDS = ("s3",)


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
        self.assertEqual([entry[:2] for entry in self.store.list("1")], [("1/a/y", 0), ("1/b/x", 3), ("1/z", 2)])
        self.assertEqual(self.store.list("1/"), self.store.list("1"))
        self.assertEqual((self.store.folders(""), self.store.folders("1")), (["1", "10"], ["a", "b"]))
        self.assertEqual([entry.name for entry in self.store.list("1", "1/a/y")], ["1/b/x", "1/z"])
        self.assertEqual([entry.name for entry in self.store.list("1", "1/b", 1)], ["1/b/x"])
        self.assertEqual(self.store.get("1/z"), b"bc")
        self.store.delete(["1/z", "absent", "1/a/y"])
        self.store.delete(["absent"])
        self.assertEqual([entry.name for entry in self.store.list("")], ["1/b/x", "10/z"])
        self.assertRaises(ObjectMissing, self.store.get, "1/z")

    def test_missing_bucket(self) -> None:
        """If this failed, a misspelled bucket would look like an empty one."""
        store = self.server.open("s3://absent/prod")
        for call, argument in ((store.get, "a"), (store.list, ""), (store.delete, ["a"])):
            error = self.assertRaises(StoreError, call, argument)
            self.assertNotIsInstance(error, ObjectMissing)
            self.assertRegex(str(error), r"\ACannot \w+ s3://absent/prod.*NoSuchBucket.*\Z")

    def test_outages(self) -> None:
        """If this failed, a request to a stalled or dead store would hang,
        or the store would stay unusable afterwards."""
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
        """If this failed, a key would appear in logs.
        moto accepts any keys, so there the missing bucket is the error."""
        for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
            store = open_bucket("s3://absent", None, environ=self.server.environ | {name: "wrong-value"})
            message = str(self.assertRaises(StoreError, store.list, ""))
            self.assertRegex(
                message, "InvalidAccessKeyId|SignatureDoesNotMatch" if self.server.checks_keys else "NoSuch"
            )
            self.assertNotRegex(message, f"wrong-value|{ACCESS_KEY}|{SECRET_KEY}")

    def test_keys_file_overrides_environment(self) -> None:
        """If this failed, variables meant for another program would redirect a node's uploads or
        invalidate its keys."""
        others = {"AWS_ENDPOINT_URL_S3": self.dead_endpoint, "AWS_SESSION_TOKEN": "x", "AWS_SKIP_SIGNATURE": "true"}
        with mock.patch.dict(os.environ, others):
            self.server.open(self.url).put("a", b"1")
        self.assertEqual(self.store.get("a"), b"1")


class RealStoreTests(SynchronousTestCase):
    """A proxy imitates the behavior of real stores that the suite's server lacks."""

    def setUp(self) -> None:
        self.url = shared_server().new_url()
        self.proxy = self.enterContext(S3Proxy(shared_server()))
        self.store = open_bucket(self.url, self.proxy.keys_file, retries=NODE_RETRIES)

    def test_a_long_listing_with_errors(self) -> None:
        """If this failed, a listing would start over after each 503, and a long one would never end."""
        prefix = self.url.rpartition("/")[2]
        names = [f"{prefix}/a/{number:06}" for number in range(132 * 5)]
        self.enterContext(mock.patch.object(s3_proxy, "PAGE", 5))
        self.proxy.rules = [s3_proxy.slow_down(0.05), s3_proxy.generated_listing(prefix, lambda _prefix: names)]
        self.assertEqual(len(self.store.list("a")), len(names))
        self.assertGreater(self.proxy.refusals["list"], 3)
        self.assertEqual(self.proxy.requests["list"], 132 + self.proxy.refusals["list"])
        self.proxy.rules.pop(0)
        self.proxy.requests.clear()
        self.assertEqual([entry.name for entry in self.store.list("a", "a/000400", 1)], ["a/000401"])
        self.assertEqual(self.proxy.requests["list"], 1)

    def test_object_lock(self) -> None:
        """If this failed, a bucket with Object Lock would take no upload, or each object would be sent twice."""
        self.proxy.rules = [s3_proxy.object_lock]
        self.store.upload("a", io.BytesIO(b"file"))
        self.store.put("b", bytes(1 << 20))
        self.assertEqual((self.store.get("a"), self.proxy.refusals["put"]), (b"file", 1))

    def test_no_bulk_deletion(self) -> None:
        """If this failed, nothing would ever be deleted in a store without DeleteObjects."""
        self.proxy.rules = [s3_proxy.no_bulk_deletion]
        for name in "abc":
            self.store.put(name, b"1")
        self.store.delete(["a", "b", "absent"])
        refused = self.proxy.requests["bulk"]
        self.store.delete(["c"])
        self.assertEqual((self.store.list(""), self.proxy.requests["bulk"]), ([], refused))

    def test_refused_deletion(self) -> None:
        """If this failed, a missing permission would be reported as a failed connection."""
        self.proxy.rules = [s3_proxy.deletion_denied]
        self.assertIn("responded with AccessDenied", str(self.assertRaises(StoreError, self.store.delete, ["a"])))

    def test_pages_of_a_gateway(self) -> None:
        """If this failed, a gateway's page would look like a missing object, or like an empty bucket."""
        for status, call in (404, self.store.get), (200, self.store.list), (200, self.store.folders):
            self.proxy.rules = [lambda _request, status=status: s3_proxy.Response(status, b"<html></html>")]
            self.assertIs(type(self.assertRaises(StoreError, call, "a")), StoreError)

    def test_a_stalled_upload(self) -> None:
        """If this failed, Amazon S3's RequestTimeout would fail an upload at once."""
        refusals = [s3_proxy.error(400, "RequestTimeout", "Idle connections will be closed.")]
        self.proxy.rules = [lambda _request: refusals.pop() if refusals else None]
        self.store.put("a", b"kept")
        self.assertEqual((self.store.get("a"), refusals), (b"kept", []))

    def test_an_unexpected_response(self) -> None:
        """If this failed, a panic of obstore would end one of a node's threads,
        and its partition would wait indefinitely."""
        row = b"<Error><Key>other</Key><Code>AccessDenied</Code><Message>No</Message></Error>"
        self.proxy.rules = [lambda _request: s3_proxy.Response(200, b"<DeleteResult>%s</DeleteResult>" % row)]
        self.assertRaises(StoreError, self.store.delete, ["a"])

    def test_encryption(self) -> None:
        """If this failed, a bucket whose policy requires encryption headers would take no upload."""
        seen = []
        self.proxy.rules = [
            lambda request: seen.append(request.headers) or s3_proxy.Response(200, b"", [("ETag", "1")])
        ]
        self.proxy.write_keys(AWS_SERVER_SIDE_ENCRYPTION="aws:kms", AWS_SSE_KMS_KEY_ID="alias/events")
        self.store.put("a", b"1")
        name = "x-amz-server-side-encryption"
        self.assertEqual((seen[0][name], seen[0][f"{name}-aws-kms-key-id"]), ("aws:kms", "alias/events"))

    def test_temporary_keys(self) -> None:
        """If this failed, the AWS CLI's export would be refused, or nobody would learn that the keys have expired."""
        self.proxy.write_keys(AWS_SESSION_TOKEN="token", AWS_CREDENTIAL_EXPIRATION="2020-01-01T00:00:00+00:00")
        self.proxy.rules = [lambda request: s3_proxy.error(400, "Expired", request.headers["x-amz-security-token"])]
        message = str(self.assertRaises(StoreError, self.store.get, "a"))
        self.assertIn("Expired (***); the keys expired at 2020-01-01", message)

    def test_a_slow_link(self) -> None:
        """If this failed, an upload that takes longer than the timeout for a response would never finish."""
        self.proxy.upload_rate = 250_000
        open_bucket(self.url, self.proxy.keys_file, timeout_s=1).put("a", bytes(400_000))
        self.assertEqual([entry.size for entry in self.store.list("")], [400_000])
