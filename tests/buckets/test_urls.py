"""Validation of bucket URLs and keys, which sends no request. `tests.buckets.test_server` uses a server."""

import os
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula import buckets
from nebula.buckets import InvalidBucket, open_bucket, split_url

TIER = "quick"

ENDPOINT = "AWS_ENDPOINT_URL=http://127.0.0.1:1\n"
KEYS = f"{ENDPOINT}AWS_ACCESS_KEY_ID=dummy\nAWS_SECRET_ACCESS_KEY=hunter2\n"


class ValidationTests(SynchronousTestCase):
    """`open_bucket` refuses what cannot work."""

    def keys_file(self, text: str, encoding: str = "utf-8") -> str:
        path = self.mktemp()
        Path(path).write_text(text, encoding)
        return path

    def refusal(self, url: str, keys_file: str | None, **options: object) -> str:
        message = str(self.assertRaises(InvalidBucket, open_bucket, url, keys_file, **options))
        self.assertNotIn("hunter2", message)
        return message

    def test_urls(self) -> None:
        """If this failed, two spellings of one URL would name different places."""
        self.assertEqual(split_url("s3://events"), ("events", ""))
        self.assertEqual(split_url("s3://events/"), ("events", ""))
        self.assertEqual(split_url("S3://events/a/day=1/"), ("events", "a/day=1"))
        self.assertEqual(open_bucket("S3://events/prod/", self.keys_file(KEYS)).url, "s3://events/prod")

    def test_invalid_urls(self) -> None:
        """If this failed, objects would go to an unintended place, or a message would repeat a secret from the URL."""
        keys = self.keys_file(KEYS)
        for url, expected in {
            "events/prod": "not the URL of a bucket",
            "gs://events": "not the URL of a bucket",
            "s3://": "invalid bucket name",
            "s3:///prod": "invalid bucket name",
            "s3://Events": "invalid bucket name",
            "s3://localhost:9000/events": "invalid bucket name",
            "s3://events//": "invalid prefix",
            "s3://events/a//b": "invalid prefix",
            "s3://events/a/../b": "invalid prefix",
            "s3://events/a b": "invalid prefix",
            "s3://events/*": "invalid prefix",
            "s3://dummy:hunter2@events/prod": "cannot contain keys",
            "s3://dummy:hunter2/x@events/prod": "cannot contain keys",
            "s3://events/prod?secret=hunter2": "cannot contain keys",
        }.items():
            self.assertIn(expected, self.refusal(url, keys), url)

    def test_missing_keys(self) -> None:
        """If this failed, a node without keys would contact the cloud's metadata service unasked."""
        self.assertIn("no keys", self.refusal("s3://events", None))
        self.assertIn("AWS_ACCESS_KEY_ID and AWS_SECRET", self.refusal("s3://events", None, environ={}))
        self.assertIn("AWS_ACCESS_KEY_ID and AWS_SECRET", self.refusal("s3://events", self.keys_file(ENDPOINT)))
        half = self.keys_file(f"{ENDPOINT}AWS_SECRET_ACCESS_KEY=hunter2")
        self.assertIn("AWS_ACCESS_KEY_ID must be set", self.refusal("s3://events", half, use_role=True))

    def test_invalid_keys_files(self) -> None:
        """If this failed, a misspelled endpoint would send records to Amazon, or a message would repeat a secret."""
        self.assertIn("No such file", self.refusal("s3://events", self.mktemp()))
        for text, expected in {
            KEYS + "hunter2": "Line 4",
            KEYS + "AWS_ENDPIONT=http://127.0.0.1:1": "Line 4",
            KEYS + "AWS_ENDPOINT_URL=127.0.0.1:1": "endpoint",
            KEYS + "AWS_ENDPOINT_URL=http://127.0.0.1:port": "endpoint",
            KEYS + "AWS_ENDPOINT_URL=http://dummy:hunter2@127.0.0.1:1": "endpoint",
            KEYS + "AWS_REGION=a/b": "region",
            KEYS + "AWS_SESSION_TOKEN=hunter2 é": "AWS_SESSION_TOKEN",
            KEYS + "AWS_CA_BUNDLE=absent.pem": "absent.pem",
            KEYS + "AWS_SERVER_SIDE_ENCRYPTION=yes": "Use AES256",
            KEYS + "AWS_SSE_KMS_KEY_ID=hunter2": "ENCRYPTION=aws:kms",
            KEYS + "AWS_SSE_KMS_KEY_ID=hunter2\nAWS_SERVER_SIDE_ENCRYPTION=AES256": "ENCRYPTION=aws:kms",
            KEYS + "AWS_CHECKSUM_ALGORITHM=md5": "Use SHA256",
            KEYS + "AWS_DISABLE_BULK_DELETE=perhaps": "Use true or false",
            KEYS + "AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true": "with a host name",
            KEYS + "AWS_CREDENTIAL_EXPIRATION=soon": "Use a time",
            KEYS + "#" * 70_000: "too large",
        }.items():
            self.assertIn(expected, self.refusal("s3://events", self.keys_file(text)))

    def test_virtual_hosts(self) -> None:
        """If this failed, a store that takes the bucket only from the host name could not be used."""
        for endpoint in ("https://store.invalid:9000/", "https://events.store.invalid:9000"):
            keys = self.keys_file(f"{KEYS}AWS_ENDPOINT_URL={endpoint}\nAWS_VIRTUAL_HOSTED_STYLE_REQUEST=true")
            config = open_bucket("s3://events", keys)._clients[False].config
            self.assertEqual(config["endpoint"], "https://events.store.invalid:9000")
            self.assertEqual(config["virtual_hosted_style_request"], "true")

    def test_the_region_of_a_role(self) -> None:
        """If this failed, a pod with a role would look for its bucket in us-east-1. No request is sent."""
        self.enterContext(mock.patch.dict(os.environ, {"AWS_REGION": "eu-west-3"}))
        for keys_file, region in (
            (None, "eu-west-3"),
            (self.keys_file("AWS_SERVER_SIDE_ENCRYPTION=AES256"), "eu-west-3"),
            (self.keys_file("AWS_DEFAULT_REGION=sa-east-1"), "sa-east-1"),
        ):
            config = open_bucket("s3://events", keys_file, use_role=True)._clients[False].config
            self.assertEqual((config["region"], config["endpoint"]), (region, f"https://s3.{region}.amazonaws.com"))

    def test_changed_certificate_authorities(self) -> None:
        """If this failed, a node would need a restart when the store gets a certificate from a new authority."""
        bundle = self.keys_file("# first")
        with mock.patch("obstore.store.S3Store") as client:
            store = open_bucket("s3://events", self.keys_file(f"{KEYS}AWS_CA_BUNDLE={bundle}"))
            store.put("a", b"")
            Path(bundle).write_text("# second")
            store.put("a", b"")
        used = [call.kwargs["client_options"]["root_certificate"] for call in client.call_args_list]
        self.assertEqual(used, [b"# first", b"# second"])

    def test_missing_library(self) -> None:
        """If this failed, a user without the extra would get a traceback instead of the command that installs it."""
        with mock.patch.object(buckets, "find_spec", return_value=None):
            self.assertRegex(self.refusal("s3://events", self.keys_file(KEYS)), "needs the package obstore.* install ")
