"""The admission of requests by `RestService`, and the form of the registry's responses."""

from unittest import mock

from nebula import __version__
from nebula.broker.admin.source import EVENTS
from nebula.broker.http.rest import service
from nebula.broker.settings import load_settings
from tests.broker.http.nodes import SECURED
from tests.broker.http.rest.case import RestCase
from tests.support.simulator.calls import calls_through

TIER = "quick"
VERSION = "GET /v1/metadata/version"
OWN_LISTENER = {"listen_http": "tcp:0:interface=127.0.0.1"}


class SettingsCase(RestCase):
    def status_with(self, **settings):
        """The status of a request after a restart of the service."""
        self.serve(load_settings({"node": "n1", **settings}, {}), calls_through(None))
        return self.status(VERSION)


class OpenClusterTests(SettingsCase):
    def test_the_setting_http_data(self):
        """If this failed, a port that was opened for metrics would serve records without authentication."""
        self.assertEqual(
            [self.status_with(), self.status_with(insecure=True), self.status_with(http_data="off")], [200, 200, 403]
        )
        for settings in OWN_LISTENER, OWN_LISTENER | {"insecure": True}, {"console": "off"}, {"console_values": False}:
            self.assertEqual([self.status_with(**settings), self.status_with(**settings, http_data="on")], [403, 200])

    def test_responses_of_the_registry(self):
        """If this failed, Confluent's clients would misread a response, or an oversized request would be parsed."""
        self.assertEqual(self.json(VERSION)["version"], __version__)
        self.assertEqual(
            self.json("GET /v1/metadata/id")["scope"]["clusters"]["kafka-cluster"], self.node.broker.identity.cluster
        )
        self.assertEqual(self.reply("GET /subjects")[:3], (200, service.REGISTRY_JSON, b"[]"))
        self.assertEqual(self.reply("GET /subjects", accept="application/json").kind, "application/json")
        self.assertEqual(self.reply("POST /config").headers, {"allow": "GET, HEAD, PUT, DELETE"})
        self.assertEqual([self.status("DELETE /contexts/a"), self.status("GET /subjects?a=%FF")], [204, 400])
        self.patch(service, "MAX_REQUEST_BYTES", 2)
        self.assertEqual(
            [self.json("POST /subjects/a", body)["error_code"] for body in (b"{}", b"{ }")], [40401, 42209]
        )


class SecuredClusterTests(SettingsCase):
    settings = SECURED

    def test_authentication_and_origins(self):
        """If this failed, an unauthenticated client or a page of another site would reach records and schemas."""
        self.assertEqual([self.status_with(http_data="off"), self.status_with(**OWN_LISTENER)], [403, 200])
        for origin, status in {
            "http://node:1": 200,
            "http://node:2": 403,
            "http://node:11": 403,
            "http://anode:1": 403,
            "null": 403,
            "http://[": 403,
        }.items():
            self.assertEqual(self.status(VERSION, host="node:1", origin=origin), status, origin)
        self.user = None
        self.assertEqual(self.json(VERSION)["error_code"], 40101)
        self.assertEqual(self.status("GET /topics/orders/records", accept=EVENTS), 401)
        self.node.cluster.caught_up = False
        self.assertEqual([self.status(VERSION), self.status(VERSION, accept=EVENTS)], [401, 503])

    def test_an_outdated_node_serves_nothing(self):
        """If this failed, a node would decide with outdated ACLs."""
        cluster = self.node.cluster
        for owner, name, value, status in (
            (cluster, "caught_up", False, 503),
            (cluster, "is_stale", True, 503),
            (cluster, "is_stale", False, 200),
        ):
            with mock.patch.object(owner, name, value):
                self.assertEqual(self.status(VERSION), status, name)
