"""The examples for containers, as far as they can be tried in some seconds.
`tests.system.packaging.containers` runs them in full."""

import os
from collections.abc import Mapping
from typing import Any

import yaml
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.settings import NodeSettings, load_settings
from nebula.cli.main import COMMANDS
from tests.support import ROOT
from tests.system.packaging.containers import EXAMPLES, expanded, instructions

TIER = "full"
NEEDS = ("ip",)


class ContainerTests(SynchronousTestCase):
    """Three files: the image, Compose and Kubernetes."""

    def setUp(self) -> None:
        self.steps = list(instructions(EXAMPLES / "Containerfile"))
        self.compose = yaml.safe_load((EXAMPLES / "compose.yaml").read_text())
        documents = yaml.safe_load_all((EXAMPLES / "kubernetes.yaml").read_text())
        self.parts = {document["kind"]: document for document in documents}

    def settings(self, environ: Mapping[str, str]) -> NodeSettings:
        """A node's settings; each variable must be one."""
        settings = load_settings({}, environ)
        names = {name for name in environ if name.startswith("NEBULA_")}
        known = {f"NEBULA_{'ID' if name == 'node' else name.upper()}" for name in settings.given}
        self.assertEqual(names, known)
        return settings

    def test_the_image(self) -> None:
        """If this failed, the image could not be built, would run as root, or start something that is not there."""
        for word, text in self.steps:
            if word == "COPY" and not text.startswith("--from"):
                for name in text.split()[:-1]:
                    self.assertTrue((ROOT / name).exists(), name)
        steps = dict(self.steps)
        self.assertEqual(steps["USER"], "10001:10001")
        program, command = yaml.safe_load(steps["CMD"])
        self.assertEqual((program, command in COMMANDS), ("nebula", True))

    def test_compose(self) -> None:
        """If this failed, the nodes would not find each other, or clients would be sent where no port is published."""
        services = self.compose["services"]
        nodes = {name: self.settings(service["environment"]) for name, service in services.items() if name != "secret"}
        for name, settings in nodes.items():
            self.assertEqual(settings.node, name)
            self.assertEqual({*settings.peers, name}, {*nodes})
            (published,) = services[name]["ports"]
            self.assertEqual(settings.advertise, (published.rpartition(":")[0], f"{name}:9001"))
            volumes = {volume.split(":")[0] for volume in services[name]["volumes"]}
            self.assertEqual(volumes, {name, "secret"})
        self.assertEqual({*self.compose["volumes"]}, {*services})

    def test_kubernetes(self) -> None:
        """If this failed, a pod would not find the others or its secret, or never be ready."""
        stateful, service = self.parts["StatefulSet"], self.parts["Service"]
        spec, pod = stateful["spec"], stateful["spec"]["template"]["spec"]
        (container,) = pod["containers"]
        names = [f"{stateful['metadata']['name']}-{number}" for number in range(spec["replicas"])]
        for name in names:
            fields = {"metadata.name": name, "metadata.namespace": "default"}
            environ = expanded(container["env"], fields)
            settings = self.settings(environ)
            self.assertEqual({*settings.peers, name}, {*names})
            self.assertEqual(
                {host for host, _ in settings.peers.values()}
                - {f"{node_name}.{spec['serviceName']}" for node_name in names},
                set(),
            )
            self.assertEqual(settings.advertise, (f"{name}.{service['metadata']['name']}.default.svc:7001",))
        self.assertFalse(pod["enableServiceLinks"])
        paths = {mount["mountPath"] for mount in container["volumeMounts"]}
        self.assertEqual(paths, {dict(self.steps)["VOLUME"], os.path.dirname(settings.secret_file)})
        for probe in ("startupProbe", "readinessProbe", "livenessProbe"):
            get: Any = container[probe]["httpGet"]
            self.assertIn(f"tcp:{get['port']}:", settings.listen_http)
