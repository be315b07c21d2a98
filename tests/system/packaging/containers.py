"""Runs the examples for containers where no container engine is:
``python -m tests.system.packaging.containers`` as root.

Debian's `debootstrap` stands for the base image. The Containerfile's steps are carried out in a copy of it, and each
container is a process in that tree, as the image's user, with volumes, network and names of its own. The tree stays in
the folder for temporary files, because it takes minutes to make.
"""

import json
import os
import re
import shlex
import shutil
import ssl
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from nebula.testing.processes import eventually
from tests.support import ROOT
from tests.support.netns import ip
from tests.support.tools import need_root

EXAMPLES = ROOT / "examples" / "containers"
SUBNET = f"10.78.{os.getpid() % 250}"
START_S = 60


@dataclass
class Image:
    """The result of building a Containerfile."""

    root: Path
    environ: dict[str, str] = field(
        default_factory=lambda: {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
    )
    user: str = "0:0"
    folder: str = "/"
    command: list[str] = field(default_factory=list)


def debian() -> Path:
    """A directory tree with Python and pip alone, as the image of Python has them."""
    tree = Path(tempfile.gettempdir(), "nebula-debian")
    if not (tree / "complete").exists():
        shutil.rmtree(tree, ignore_errors=True)
        packages = "python3-venv,python3-pip,ca-certificates"
        suite = "testing"  # the Python of "stable" is too old
        subprocess.run(["debootstrap", "--variant=minbase", f"--include={packages}", suite, str(tree)], check=True)
        (tree / "complete").touch()
    return tree


def instructions(containerfile: Path) -> Iterator[tuple[str, str]]:
    """The lines of a Containerfile as pairs of a word and its text."""
    text = re.sub(r"^#.*\n", "", containerfile.read_text(), flags=re.M).replace("\\\n", " ")
    for line in filter(None, map(str.strip, text.splitlines())):
        word, _, rest = line.partition(" ")
        yield word, rest.strip()


def build(containerfile: Path, to: Path) -> Image:
    """Carry out the steps of a Containerfile. :raises ValueError: a step that is not known here."""
    stages: list[Image] = []
    names: dict[str, Image] = {}
    for word, text in instructions(containerfile):
        print(f"{word} {text}", flush=True)
        if word == "FROM":
            image = Image(to / str(len(stages)))
            subprocess.run(["cp", "-a", "--reflink=auto", str(debian()), str(image.root)], check=True)
            for file in ("/etc/resolv.conf", os.environ.get("PIP_CERT", "/etc/resolv.conf")):
                (image.root / file.strip("/")).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(file, image.root / file.strip("/"))
            stages.append(image)
            names[text.rpartition(" AS ")[2]] = image
        elif word == "COPY":
            *sources, target = (part for part in text.split() if not part.startswith("--"))
            origin = re.match(r"--from=(\S+)", text)
            destination = image.root / image.folder.strip("/") / target.lstrip("/")
            for source in sources:
                source_path = (names[origin[1]].root if origin else ROOT) / source.lstrip("/")
                into = destination / source_path.name if target.endswith("/") else destination
                into.parent.mkdir(parents=True, exist_ok=True)
                subprocess.run(["cp", "-a", "-T", str(source_path), str(into)], check=True)
        elif word == "RUN":
            pip = {name: value for name, value in os.environ.items() if name.startswith("PIP_") and "LINKS" not in name}
            container = Container(replace(image, environ=image.environ | pip), ["sh", "-c", text])
            subprocess.run(container.line(), check=True)
        elif word == "ENV":
            for pair in shlex.split(text):
                name, _, value = pair.partition("=")
                image.environ[name] = value.replace("$PATH", image.environ["PATH"])
        elif word == "USER":
            image.user = text
        elif word == "WORKDIR":
            image.folder = text
            (image.root / text.strip("/")).mkdir(parents=True, exist_ok=True)
        elif word == "CMD":
            image.command = json.loads(text)
        elif word not in ("VOLUME", "EXPOSE"):
            raise ValueError(f"{containerfile}: no step {word} is known here")
    return image


@dataclass
class Container:
    """A process in an image."""

    image: Image
    command: Sequence[str]
    environ: Mapping[str, str] = field(default_factory=dict)
    volumes: Mapping[Path, str] = field(default_factory=dict)
    """Which folder or file appears where."""
    network: str = ""
    writable: bool = True

    def line(self, command: Sequence[str] = ()) -> list[str]:
        """The command line that runs it, or another command beside it."""
        root = shlex.quote(str(self.image.root))
        mounts = [f"mount --rbind {root} {root}", f"mount -t proc proc {root}/proc", f"mount --rbind /dev {root}/dev"]
        mounts += [] if self.writable else [f"mount -o remount,bind,ro {root}"]
        mounts += [
            f"mount --bind {shlex.quote(str(host_path))} {root}{container_path}"
            for host_path, container_path in self.volumes.items()
        ]
        environ = self.image.environ | dict(self.environ)
        inner = ["env", "-i", *(f"{name}={value}" for name, value in environ.items())]
        inner += ["sh", "-c", f'cd {self.image.folder} && exec "$@"', "sh", *(command or self.command)]
        chroot = f"exec chroot --userspec={self.image.user} --groups= {root} {shlex.join(inner)}"
        space = ["ip", "netns", "exec", self.network] if self.network else []
        return [*space, "unshare", "--mount", "--propagation", "private", "sh", "-ec", "; ".join([*mounts, chroot])]

    def can(self, command: Sequence[str]) -> bool:
        """Does this command succeed beside it?"""
        return subprocess.run(self.line(command), capture_output=True).returncode == 0


class Machines:
    """Containers with an address and a name each."""

    def __init__(self, folder: Path, names: Mapping[str, Sequence[str]]) -> None:
        """`names` are the containers' host names."""
        self.folder, self.addresses = folder, {name: f"{SUBNET}.{10 + i}" for i, name in enumerate(names)}
        self._tag = f"{os.getpid() % 100000}"
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self.hosts = folder / "hosts"
        lines = [f"{self.addresses[name]} {' '.join(called)}" for name, called in names.items()]
        self.hosts.write_text("\n".join(["127.0.0.1 localhost", *lines, ""]))
        ip("link", "add", f"nc{self._tag}", "type", "bridge")
        ip("addr", "add", f"{SUBNET}.1/24", "dev", f"nc{self._tag}")
        ip("link", "set", f"nc{self._tag}", "up")
        for i, (name, address) in enumerate(self.addresses.items()):
            space, outer = self.network(name), f"c{self._tag}x{i}"
            ip("netns", "add", space)
            ip("link", "add", outer, "type", "veth", "peer", "name", "eth0", "netns", space)
            ip("link", "set", outer, "master", f"nc{self._tag}", "up")
            ip("-n", space, "addr", "add", f"{address}/24", "dev", "eth0")
            ip("-n", space, "link", "set", "eth0", "up")
            ip("-n", space, "link", "set", "lo", "up")

    def network(self, name: str) -> str:
        return f"nebula-c{self._tag}-{name}"

    def volume(self, name: str, owner: int, mode: int = 0o700) -> Path:
        """A new volume, or the one of that name."""
        folder = self.folder / "volumes" / name
        if not folder.exists():
            folder.mkdir(parents=True)
            os.chown(folder, owner, owner)
            folder.chmod(mode)
        return folder

    def start(self, name: str, container: Container) -> None:
        with open(self.folder / f"{name}.log", "ab") as log:
            self._running[name] = subprocess.Popen(container.line(), stdout=log, stderr=log)

    def stop(self, name: str) -> int:
        """Stop one as an engine does, and return its exit code."""
        process = self._running.pop(name)
        process.terminate()
        return process.wait(60)

    def close(self) -> None:
        for name in list(self._running):
            print(f"{name} ended with {self.stop(name)}")
        for name in self.addresses:
            subprocess.run(["ip", "netns", "del", self.network(name)], check=False)
        subprocess.run(["ip", "link", "del", f"nc{self._tag}"], check=False)


def composed(image: Image, folder: Path) -> None:
    """Run `compose.yaml`, log in, publish, restart a node, and read."""
    services = yaml.safe_load((EXAMPLES / "compose.yaml").read_text())["services"]
    machines = Machines(folder, {name: [name] for name in services if name != "secret"})
    owner = int(image.user.partition(":")[0])

    def container(name: str) -> Container:
        service = services[name]
        volumes = {machines.volume(v.split(":")[0], owner): v.split(":")[1] for v in service["volumes"]}
        volumes[machines.hosts] = "/etc/hosts"
        network = machines.network(name) if name in machines.addresses else ""
        return Container(image, service.get("command", image.command), service.get("environment", {}), volumes, network)

    try:
        subprocess.run(container("secret").line(), check=True)
        nodes = {name: container(name) for name in machines.addresses}
        for name, node in nodes.items():
            machines.start(name, node)
        checks = {name: services[name]["healthcheck"]["test"][1:] for name in nodes}
        for name, node in nodes.items():
            eventually(f"{name} healthy", partial(node.can, checks[name]), START_S)
        first = next(iter(nodes.values()))
        for command in commands("docker compose exec n1"):
            subprocess.run(first.line(command), check=True)
        print("n1 ended with", machines.stop("n1"))
        machines.start("n1", first)
        eventually("n1 healthy again", partial(first.can, checks["n1"]), START_S)
    finally:
        machines.close()


def commands(before: str) -> list[list[str]]:
    """Return the commands that the manual runs in a container."""
    page = (ROOT / "docs" / "containers.md").read_text()
    return [shlex.split(line) for line in re.findall(rf"^{re.escape(before)} (.*)", page, re.M)]


def expanded(rows: Sequence[Mapping[str, Any]], fields: Mapping[str, str]) -> dict[str, str]:
    """A container's variables as Kubernetes computes them."""
    environ: dict[str, str] = {}
    for row in rows:
        value = row["value"] if "value" in row else fields[row["valueFrom"]["fieldRef"]["fieldPath"]]
        environ[row["name"]] = re.sub(r"\$\((\w+)\)", lambda match: environ[match[1]], value)
    return environ


def orchestrated(image: Image, folder: Path) -> None:
    """Run the pods of `kubernetes.yaml`, and probe them as it says."""
    parts = {part["kind"]: part for part in yaml.safe_load_all((EXAMPLES / "kubernetes.yaml").read_text())}
    spec = parts["StatefulSet"]["spec"]
    pod, service = spec["template"]["spec"], parts["Service"]["metadata"]["name"]
    container, user = pod["containers"][0], pod["securityContext"]["runAsUser"]
    names = [f"{parts['StatefulSet']['metadata']['name']}-{number}" for number in range(spec["replicas"])]
    machines = Machines(folder, {name: [f"{name}.{service}", f"{name}.{service}.default.svc"] for name in names})
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    secret = machines.volume("secret", 0, 0o755)
    (secret / "secret").write_text(os.urandom(32).hex())
    os.chown(secret / "secret", 0, pod["securityContext"]["fsGroup"])
    (secret / "secret").chmod(pod["volumes"][0]["secret"]["defaultMode"])
    blind = ssl._create_unverified_context()

    def answers(name: str, probe: Mapping[str, Any]) -> bool:
        get = probe["httpGet"]
        try:
            url = f"{get['scheme'].lower()}://{machines.addresses[name]}:{get['port']}{get['path']}"
            return urllib.request.urlopen(url, timeout=probe["timeoutSeconds"], context=blind).status == 200
        except OSError:
            return False

    try:
        nodes = {}
        for name in names:
            environ = expanded(container["env"], {"metadata.name": name, "metadata.namespace": "default"})
            data = machines.volume(name, 0, 0o2775)
            os.chown(data, 0, pod["securityContext"]["fsGroup"])
            volumes = {data: mounts["data"], secret: mounts["secret"], machines.hosts: "/etc/hosts"}
            as_user = replace(image, user=f"{user}:{pod['securityContext']['runAsGroup']}")
            nodes[name] = Container(as_user, image.command, environ, volumes, machines.network(name), writable=False)
            machines.start(name, nodes[name])
        for name in names:
            eventually(f"{name} ready", partial(answers, name, container["readinessProbe"]), START_S)
            assert answers(name, container["livenessProbe"]), name
        for command in commands("kubectl exec nebula-0 --"):
            subprocess.run(nodes[names[0]].line(command), check=True)
    finally:
        machines.close()


def main() -> None:
    """Build the image, and run both examples."""
    need_root("containers")
    if not shutil.which("debootstrap"):
        raise SystemExit("debootstrap is not installed: apt-get install debootstrap")
    with tempfile.TemporaryDirectory(prefix="nebula-containers-") as folder:
        image = build(EXAMPLES / "Containerfile", Path(folder))
        size = subprocess.run(["du", "-sm", str(image.root / "opt")], capture_output=True, text=True, check=True).stdout
        print("Nebula and what it needs take", size.split()[0], "MB of the image")
        for run in (composed, orchestrated):
            print(run.__name__, flush=True)
            directory = Path(folder, run.__name__)
            directory.mkdir()
            try:
                run(image, directory)
            except BaseException:
                for log in directory.glob("*.log"):
                    print(log.name, log.read_text()[-2000:], sep="\n")
                raise
    print("both examples work")


if __name__ == "__main__":
    sys.exit(main())
