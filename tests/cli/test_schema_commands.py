"""The requests and exit statuses of `nebula schema`, with scripted HTTP responses."""

import json
import os
import ssl
from base64 import b64encode
from http.client import HTTPConnection, HTTPSConnection
from io import BytesIO
from types import SimpleNamespace
from urllib.request import Request

from nebula.cli.commands import schemas
from tests.cli.fake_cluster import CommandCase, respond

TIER = "quick"

REGISTRY = "http://127.0.0.1:12550/"


class SchemaCommandTests(CommandCase):
    def setUp(self):
        super().setUp()
        self.status, self.bodies, self.requests = 200, [], []
        self.patch(HTTPConnection, "request", lambda *arguments: self.request(*arguments))
        self.patch(HTTPConnection, "getresponse", lambda _connection: self.response())
        self.patch(ssl.SSLContext, "load_default_certs", lambda *_arguments: None)  # slow, and not needed

    def request(self, connection, method, path, data, headers):
        scheme = "https" if isinstance(connection, HTTPSConnection) else "http"
        self.requests.append(
            Request(f"{scheme}://{connection.host}:{connection.port}{path}", data, headers, method=method)
        )

    def response(self):
        body = json.dumps(respond(self.bodies.pop(0))).encode()
        return SimpleNamespace(status=self.status, read=BytesIO(body).read)

    def sent(self, status, command, bodies, *phrases):
        """Run a command that gets these responses, and return its requests."""
        self.bodies, self.requests = list(bodies), []
        self.expect(status, f"schema {command}", *phrases)
        return [f"{each.method} {each.full_url.removeprefix(REGISTRY)}" for each in self.requests]

    def test_delete_is_soft_and_as_narrow_as_named(self):
        """If this failed, more versions would be deleted than were named, or for good."""
        self.assertEqual(
            self.sent(0, "delete a/b", [[1, 2]], "version 1, 2"), ["DELETE subjects/a%2Fb?permanent=false"]
        )
        self.assertEqual(self.sent(2, "delete ''", []) + self.sent(2, "delete a 0", []), [])

    def test_a_permanent_deletion_needs_yes(self):
        """If this failed, records would become undecodable without a confirmation."""
        for options, response, phrase, request in (
            ("", [1, 2], "would delete from a: version 1, 2", "GET subjects/a/versions?deleted=true"),
            ("2", {}, "would delete from a: version 2", "GET subjects/a/versions/2?deleted=true"),
            ("2 --yes", 2, "deleted from a: version 2", "DELETE subjects/a/versions/2?permanent=true"),
        ):
            self.assertEqual(self.sent(0, f"delete a --permanent {options}", [response], phrase), [request])

    def test_a_deletion_that_may_have_arrived_is_not_repeated(self):
        """If this failed, a deletion would be sent twice, or one stopped node would fail every command."""
        self.address += ",127.0.0.1:11551"
        self.assertEqual(len(self.sent(1, "delete a", [TimeoutError(), [1]], "no schema registry responds")), 1)
        self.assertEqual(len(self.sent(0, "delete a", [ConnectionRefusedError(), [1]])), 2)
        self.assertEqual(len(self.sent(0, "show a", [TimeoutError(), {"schema": "text"}], "text")), 2)

    def test_check_exits_by_the_verdict(self):
        """If this failed, CI would pass an incompatible schema, or a check would register it."""
        sent = self.sent(0, "check a -", [{"is_compatible": True}])
        self.assertEqual(sent, ["POST compatibility/subjects/a/versions?verbose=true"])
        verdict = {"is_compatible": False, "messages": ["{errorType:'KIND', description:'why'}", "other"]}
        self.sent(1, "check a -", [verdict], "why [KIND]")

    def test_register_sends_the_type_and_references(self):
        """If this failed, a schema would be registered as another type, or with other versions of its imports."""
        references = [{"name": "m", "subject": "s", "version": 2}, {"name": "n", "subject": "t", "version": -1}]
        for name, option, kind in (("a.proto", "", "PROTOBUF"), ("a.JSON", "", "JSON"), ("a.json", "-t avro", "AVRO")):
            command = f"register a {self.file(name, 'text')} -r m=s:2 -r n=t {option}"
            self.assertEqual(self.sent(0, command, [{"id": 17}], "17\n"), ["POST subjects/a/versions"])
            body = {"schema": "text", "schemaType": kind, "references": references}
            self.assertEqual(json.loads(self.requests[0].data), body)
        self.sent(2, "register a - -r m", [])
        avro = self.file("b.json", '{"type": "record", "name": "R", "fields": []}')
        self.sent(2, f"register a {avro}", [], "add -t avro")
        self.status = 409
        self.sent(1, "register a -", [{"message": "it is incompatible"}], "it is incompatible")

    def test_compatibility_changes_only_with_a_level(self):
        """If this failed, the level of one subject would be set for all."""
        level = {"compatibilityLevel": "FULL"}
        self.assertEqual(self.sent(0, "compatibility", [level], "full"), ["GET config?defaultToGlobal=true"])
        self.assertEqual(self.sent(0, "compatibility full -s a", [{}, level])[0], "PUT config/a")
        self.assertEqual(json.loads(self.requests[0].data), {"compatibility": "FULL"})

    def test_show_keeps_all_digits(self):
        """If this failed, a schema that is shown and registered elsewhere would have other limits or defaults."""
        self.sent(0, "show prices", [{"schema": '{"maximum":0.5}'}], '"maximum": 0.5')
        for number in "99999999999999999.99", "1e400":
            self.sent(0, "show prices", [{"schema": f'{{"maximum":{number}}}'}], number)

    def test_list_reads_all_pages(self):
        """If this failed, subjects after the first page would be missing."""
        row = {"subject": "a", "version": 1, "id": 1}
        sent = self.sent(0, "list", [[row] * schemas.PAGE_SIZE, [row | {"subject": "last"}]], "last")
        self.assertIn(f"offset={schemas.PAGE_SIZE}&", sent[1])

    def test_the_password_goes_only_to_the_registry(self):
        """If this failed, the password would follow a redirect, or be sent without the configured TLS."""
        os.environ.update(NEBULA_USER="alice", NEBULA_PASSWORD_FILE=self.file("password", "sesame"), NEBULA_CA="system")
        self.status = 302
        self.assertEqual(self.sent(1, "list a", [{}, {}]), ["GET https://127.0.0.1:12550/subjects/a/versions"])
        self.assertEqual(self.requests[0].get_header("Authorization"), "Basic " + b64encode(b"alice:sesame").decode())
        self.sent(2, "list --registry registry", [])

    def test_a_timeout_or_a_refusal_does_not_go_to_the_next_node(self):
        """If this failed, a deletion could be carried out twice, or its refusal be hidden."""
        self.address += ",127.0.0.1:11551"
        self.assertEqual(len(self.sent(1, "delete a", [TimeoutError(), [1]])), 1)
        self.status = 403
        self.assertEqual(len(self.sent(1, "compatibility none", [{}, {}])), 1)

    def test_no_proxy_is_used(self):
        """If this failed, a proxy from the environment would get the user's password."""
        os.environ.update(http_proxy="http://127.0.0.1:11599", no_proxy="")
        self.sent(0, "list", [[]])
        self.assertEqual(self.requests[0].host, "127.0.0.1:12550")
