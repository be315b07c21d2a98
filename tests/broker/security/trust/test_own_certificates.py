"""Certificates of the operator's own, as files of authorities have them, and as clients see them."""

import os
import ssl
from datetime import UTC, datetime, timedelta
from typing import Any

from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, pkcs7
from cryptography.hazmat.primitives.serialization.pkcs12 import serialize_key_and_certificates
from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.network.listeners import parse_tls_endpoint
from nebula.broker.security.trust.certificate_files import UnusableFile
from nebula.broker.security.trust.own_certificates import OwnCertificates
from tests.broker.security.trust.handshake import handshake
from tests.support.authorities import pem, sign

TIER = "quick"

ROOT = sign(["root"])
BETWEEN = sign(["between"], ROOT)
NODE = sign(["node.example", "127.0.0.1"], BETWEEN)
OTHER = sign(["*.other.example"], BETWEEN)
KEY = NODE.key_as()
FULL = pem(NODE, BETWEEN)
PHRASE = b"open sesame"


class OwnCertificateTests(SynchronousTestCase):
    """Listeners `ssl:` and `tls:`."""

    def setUp(self) -> None:
        self.now = 0.0
        self.folder = os.path.abspath(self.mktemp())
        os.mkdir(self.folder)

    def write(self, **files: bytes) -> None:
        for name, data in files.items():
            with open(os.path.join(self.folder, name.replace("_", ".")), "wb") as file:
                file.write(data)

    def own(self, text: str = "ssl:7001:privateKey={0}/key.pem:certKey={0}/cert.pem") -> OwnCertificates:
        endpoint = parse_tls_endpoint(text.format(self.folder))
        assert endpoint is not None
        return OwnCertificates(endpoint.files, lambda: self.now)

    def seen(self, own: OwnCertificates, name: str = "node.example", local_address: str = "127.0.0.1") -> int:
        """Return the serial number that a client sees if it trusts only the root. :raises ssl.SSLError:
        the client refuses it."""
        trust = ssl.create_default_context(cadata=pem(ROOT).decode())
        certificate: Any = handshake(own, trust, name, local_address).getpeercert()
        return int(certificate["serialNumber"], 16)

    def test_forms_of_authorities(self) -> None:
        """If this failed, a node would refuse a file that an authority hands out, or clients would refuse the node."""
        text = KEY.decode() + "Zertifikat für node.example\r\n" + FULL.decode().replace("\n", "\r\n")
        bag = pkcs7.serialize_certificates([BETWEEN.certificate, NODE.certificate], Encoding.DER)
        with_key = serialize_key_and_certificates(
            b"n", NODE.key, NODE.certificate, [BETWEEN.certificate], BestAvailableEncryption(PHRASE)
        )
        self.write(phrase=PHRASE + b"\n")
        for key, cert in (
            (KEY, FULL),
            (KEY, pem(ROOT, BETWEEN, NODE)),
            (b"\xef\xbb\xbf" + KEY, b"\xef\xbb\xbf" + FULL),
            (text.encode("utf-16"), b"\n"),
            (NODE.key_as(Encoding.DER), bag),
            (NODE.key_as(password=PHRASE), FULL),
            (NODE.key_as(Encoding.DER, PHRASE), FULL),
            (with_key, b""),
        ):
            self.write(key_pem=key, cert_pem=cert)
            one_file = "" if cert.strip() else "ssl:7001:privateKey={0}/key.pem:passwordFile={0}/phrase"
            own = self.own(one_file or "ssl:7001:privateKey={0}/key.pem:certKey={0}/cert.pem:passwordFile={0}/phrase")
            self.assertEqual(self.seen(own), NODE.certificate.serial_number, key[:40])

    def test_the_rest_of_the_chain_in_a_file_of_its_own(self) -> None:
        """If this failed, listeners that were right with `extraCertChain=` would be refused by clients."""
        self.write(key_pem=KEY, cert_pem=pem(NODE), chain_pem=pem(BETWEEN))
        self.assertRaises(ssl.SSLError, self.seen, self.own())
        own = self.own("ssl:7001:{0}/key.pem:{0}/cert.pem:extraCertChain={0}/chain.pem")
        self.assertEqual(self.seen(own), NODE.certificate.serial_number)

    def test_a_certificate_for_each_name(self) -> None:
        """If this failed, `tls:DIRECTORY` would show clients the certificate of another name."""
        self.write(tls_key=KEY, tls_crt=FULL, other_pem=OTHER.key_as() + pem(OTHER, BETWEEN), notes_txt=b"x")
        own = self.own("tls:{0}:7001")
        self.assertEqual(self.seen(own), NODE.certificate.serial_number)
        self.assertEqual(self.seen(own, "127.0.0.1"), NODE.certificate.serial_number)
        self.assertEqual(self.seen(own, "kafka.other.example", "10.0.0.1"), OTHER.certificate.serial_number)

    def test_replaced_files(self) -> None:
        """If this failed, a renewed certificate would need a restart, or half of it would lock all clients out."""
        self.write(key_pem=KEY, cert_pem=FULL)
        own = self.own()
        new = sign(["node.example"], BETWEEN)
        self.write(cert_pem=pem(new, BETWEEN))
        self.now += 1
        self.assertEqual(self.seen(own), NODE.certificate.serial_number)  # the key is still that of before
        with capturedLogs() as events:
            self.now += 1
            own.tick()
        self.assertIn("matches none of the certificates", events[0]["error"])
        self.write(key_pem=new.key_as())
        self.now += 1
        self.assertEqual(self.seen(own), new.certificate.serial_number)

    def test_invalid_dates_do_not_replace_a_valid_certificate(self) -> None:
        """If this failed, an expired certificate that was put in place by mistake would lock all clients out."""
        old_issuer = sign(["between"], ROOT, days=-1)
        for wrong, issuer in (
            (sign(["node.example"], BETWEEN, -1), BETWEEN),
            (sign(["node.example"], old_issuer), old_issuer),
        ):
            self.write(key_pem=KEY, cert_pem=FULL)
            own = self.own()
            self.write(key_pem=wrong.key_as(), cert_pem=pem(wrong, issuer))
            with capturedLogs() as logged:
                for _ in range(2):
                    self.now += 1
                    self.assertEqual(self.seen(own), NODE.certificate.serial_number)
            self.assertIn("expired at", logged[0]["error"])

    def test_a_certificate_that_is_not_valid_yet(self) -> None:
        """If this failed, a certificate that was issued ahead of time would lock clients out,
        or would never be used."""
        self.write(key_pem=KEY, cert_pem=FULL)
        endpoint = parse_tls_endpoint(f"ssl:7001:{self.folder}/key.pem:{self.folder}/cert.pem")
        assert endpoint is not None
        today = datetime.now(UTC)
        own = OwnCertificates(endpoint.files, lambda: self.now, lambda: today + timedelta(seconds=self.now))
        new = sign(["node.example"], BETWEEN, begins_in_days=1)
        self.write(key_pem=new.key_as(), cert_pem=pem(new, BETWEEN))
        for seconds, expected in ((1, NODE), (2 * 86_400, new)):
            self.now = seconds
            own.tick()
            self.assertEqual(own.certificates, [expected.certificate])

    def test_the_error_names_the_problem(self) -> None:
        """If this failed, a node would start with files that are of no use,
        and each client would hear only that a handshake failed."""
        for key, cert, message in (
            (NODE.key_as(password=PHRASE), FULL, "key.pem: its private key is encrypted"),
            (OTHER.key_as(), FULL, "matches none of the certificates"),
            (b"", FULL, "key.pem: it is empty"),
            (b"\xfe\xed\xfe\xed\0\0", FULL, "Java keystore"),
            (FULL, FULL, "there is no private key"),
            (KEY, KEY, "there is no certificate"),
            (KEY, FULL.replace(b"CERTIFICATE", b"CERTIFICATE REQUEST"), "only: certificate request"),
            (KEY, FULL[:200] + FULL[300:], "its certificate is corrupt"),
        ):
            self.write(key_pem=key, cert_pem=cert)
            self.assertIn(message, str(self.assertRaises(UnusableFile, self.own)))
        self.write(key_pem=NODE.key_as(password=PHRASE), cert_pem=FULL, phrase=b"wrong")
        text = "ssl:7001:{0}/key.pem:{0}/cert.pem:passwordFile={0}/phrase"
        self.assertIn("passphrase does not decrypt", str(self.assertRaises(UnusableFile, self.own, text)))

    def test_a_certificate_that_ends(self) -> None:
        """If this failed, nobody would learn that clients refuse the node, or soon will."""
        for days, message in ((30, ""), (5, "expires at"), (-1, "expired at")):
            node = sign(["node.example"], BETWEEN, days)
            self.write(key_pem=node.key_as(), cert_pem=pem(node, BETWEEN))
            with capturedLogs() as events:
                self.own()
            self.assertEqual([message in event["text"] for event in events], [True] * bool(message))
