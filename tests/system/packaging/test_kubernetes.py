"""`kubernetes.yaml` on a real API server with its controllers, on loopback. There is no kubelet, so no pod runs."""

import json
import secrets
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import yaml
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.support import ROOT
from tests.support.tools import kubernetes_programs, run
from tests.system.packaging.containers import EXAMPLES

TIER = "full"
NEEDS = ("ip", "kubernetes")

PATIENCE_S = 300


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


class ControlPlane(ExitStack):
    """etcd, the API server and some controllers, with new keys. They inherit no variables, so they know no other
    cluster."""

    def __init__(self) -> None:
        super().__init__()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="nebula-kubernetes-")))
        self._environ = {
            "PATH": f"{kubernetes_programs()}:/usr/bin:/bin",
            "HOME": str(self.folder),
            "KUBECONFIG": str(self.folder / "config"),
        }
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self) -> None:
        clients, peers, port = free_ports(3)
        etcd, peer, server = f"http://127.0.0.1:{clients}", f"http://127.0.0.1:{peers}", f"https://127.0.0.1:{port}"
        self._write_credentials(server)
        self._spawn(
            f"etcd --data-dir etcd --unsafe-no-fsync --listen-client-urls {etcd} --advertise-client-urls {etcd}"
            f" --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster default={peer}"
        )
        self._spawn(
            f"kube-apiserver --etcd-servers {etcd} --cert-dir certs --secure-port {port} --bind-address 127.0.0.1"
            " --advertise-address 127.0.0.1 --endpoint-reconciler-type none --service-cluster-ip-range 127.77.0.0/24"
            " --token-auth-file tokens.csv --authorization-mode RBAC --service-account-key-file accounts.key"
            f" --service-account-signing-key-file accounts.key --service-account-issuer {server}"
        )
        self.wait_for("kubectl get --raw /readyz && kubectl get namespace default")
        self._spawn(
            "kube-controller-manager --kubeconfig config --leader-elect=false --secure-port 0"
            " --controllers statefulset,serviceaccount,disruption,job"
        )
        self.wait_for("kubectl get serviceaccount default")

    def _write_credentials(self, server: str) -> None:
        key, token = rsa.generate_private_key(65537, 2048), secrets.token_hex()
        form = serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
        (self.folder / "accounts.key").write_bytes(key.private_bytes(*form))
        (self.folder / "tokens.csv").write_text(f"{token},admin,1,system:masters\n")
        config = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "clusters": [
                {"name": "test", "cluster": {"server": server, "certificate-authority": "certs/apiserver.crt"}}
            ],
            "users": [{"name": "admin", "user": {"token": token}}],
        }
        (self.folder / "config").write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **config}))

    def _spawn(self, command: str) -> None:
        words = command.split()
        with open(self.folder / f"{words[0]}.log", "wb") as log:
            process = subprocess.Popen(words, cwd=self.folder, env=self._environ, stdout=log, stderr=log)
        self._processes[words[0]] = process
        self.callback(process.wait)
        self.callback(process.kill)

    def shell(self, line: str) -> subprocess.CompletedProcess[str]:
        """Run a command in the directory of the examples."""
        for name, process in self._processes.items():
            assert process.poll() is None, (self.folder / f"{name}.log").read_text()[-2000:]
        return subprocess.run(["sh", "-ec", line], cwd=EXAMPLES, env=self._environ, capture_output=True, text=True)

    def wait_for(self, line: str) -> None:
        result = self.shell(f"for _ in $(seq {PATIENCE_S}); do {line} && exit; sleep 1; done; exit 1")
        assert result.returncode == 0, (result.stderr[-1000:], self.shell("true"))

    def items(self, kind: str) -> list[dict]:
        return json.loads(self.shell(f"kubectl get {kind} -o json").stdout)["items"]


class KubernetesTests(SynchronousTestCase):
    def test_the_manual_s_commands(self) -> None:
        """If this failed, Kubernetes would refuse the manifest or its pods, or give them a token or unlimited
        memory."""
        plane = self.enterContext(ControlPlane())
        plane.start()
        page = (ROOT / "docs" / "containers.md").read_text().splitlines()
        typed = [line for line in page if line.startswith(("openssl", "kubectl create", "kubectl apply"))]
        self.assertEqual(len(typed), 3)
        levels = " ".join(f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn"))
        for line in (f"kubectl label namespace default {levels}", *typed):
            result = plane.shell(f"{line} --warnings-as-errors")
            self.assertEqual((result.returncode, result.stderr), (0, ""), line)
        plane.wait_for('[ "$(kubectl get pods -o name | wc -l)" = 4 ]')
        claims = {claim["metadata"]["name"] for claim in plane.items("pvc")}
        self.assertEqual(claims, {"nebula-backup", *(f"data-nebula-{number}" for number in range(3))})
        for pod in plane.items("pods"):
            (container,), volumes = pod["spec"]["containers"], pod["spec"]["volumes"]
            self.assertIn("memory", container["resources"]["limits"])
            self.assertEqual([volume for volume in volumes if "projected" in volume], [])
            mounted = {
                volume["persistentVolumeClaim"]["claimName"] for volume in volumes if "persistentVolumeClaim" in volume
            }
            self.assertLessEqual(mounted, claims)
            if pod["metadata"]["labels"]["app"] == "nebula":
                self.assertEqual(
                    [constraint["minDomains"] for constraint in pod["spec"]["topologySpreadConstraints"]], [3]
                )
        eventually("the budget has the nodes alone", lambda: plane.items("pdb")[0]["status"]["expectedPods"] == 3)

    def test_the_backup_job_s_command(self) -> None:
        """If this failed, the CronJob's command would fail, or make no backup."""
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (folder / "secret").touch(0o600)
        (folder / "secret").write_text(secrets.token_hex(32))
        broker = self.enterContext(Broker(secret_file=str(folder / "secret")))
        parts = {part["kind"]: part for part in yaml.safe_load_all((EXAMPLES / "kubernetes.yaml").read_text())}
        (container,) = parts["CronJob"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
        *shell, line = container["command"]
        line = line.replace(" /etc/nebula/", f" {folder}/").replace(" /backup/", f" {folder}/")
        environ = [f"PATH={Path(sys.executable).parent}:/usr/bin:/bin", f"PYTHONPATH={ROOT}"]
        in_pod = ["env", "-i", *environ, f"HOME={folder}", f"NEBULA_BROKERS={broker.bootstrap}"]
        run([*in_pod, *shell, line])
        listed, _stderr = run([*in_pod, "nebula", "backup", "list", str(folder / "nebula"), "-o", "json"])
        self.assertEqual(len(json.loads(listed)), 1)
