"""An operator's first year: the manual's procedures and the commands' advice, while `ShopLoad` runs.

The cluster is secured, and has certificates of a company's CA. A standby is the second context. Commands run as
printed, except for names, addresses and times. The test starts the nodes, which need the options for TLS.
"""

import contextlib
import json
import os
import re
import ssl
import subprocess
import time
from functools import partial
from pathlib import Path
from zipfile import ZipFile

from nebula.testing.processes import START_S, ClusterFailed, ProcessCluster, eventually
from tests.support.authorities import pem, sign
from tests.support.s3_server import shared_server
from tests.support.tools import need_root
from tests.system.manual.manual import Block, commands
from tests.system.manual.shop_load import PASSWORD, ShopLoad
from tests.system.manual.test_scaling import HEALTHY, RunbookCase, steps
from tests.system.manual.test_troubleshooting import MIB, NodesWithSmallDisk
from tests.system.upgrades.releases import RELEASES, MixedCluster

TIER = "full"
NEEDS = ("curl", "root", "s3")
ALSO_TESTS = ("backup", "broker/mirrors")

SETTINGS = {"OFFSETS_PARTITIONS": "2", "GROUP_INITIAL_DELAY": "0", "RETENTION_CHECK": "1"}
ACLS = {
    "shop": ("write topic orders", "write topic mails"),
    "billing": ("read topic orders", "read group billing"),
    "ledger": ("read topic orders", "read,write topic bills", "read group ledger", "write transactional-id ledger"),
    "mailers": ("read topic mails", "read group mailers"),
    "audit": ("all topic refunds", "read group audit"),
    "standby": ("all topic *", "all group *", "describe-configs cluster kafka-cluster"),
}
TOPICS = """
[topics.orders]
partitions = 2
[topics.bills]
partitions = 1
[topics.mails]
partitions = 1
[topics.refunds]
partitions = 1
[topics.customers]
partitions = 1
configs.cleanup.policy = "compact"
"""


def cluster_file():
    """The file for `nebula apply`."""
    text = TOPICS
    for user, rules in ACLS.items():
        text += f'[users.{user}]\npassword_env = "PASSWORD"\n'
        for operations, kind, name in map(str.split, rules):
            listed = json.dumps(operations.split(","))
            text += f'[[acls]]\nuser = "{user}"\noperations = {listed}\nkind = "{kind}"\nname = "{name}"\n'
    return text


class CompanyCluster(NodesWithSmallDisk, MixedCluster):
    """A secured cluster that begins with one node. A company's CA signs its certificate."""

    def __init__(self, base, folder):
        super().__init__(None, 4, str(folder), secured=True)
        self.base = base
        self.add_settings(SETTINGS)
        self._authority, self._key_file = sign(["Company CA"]), folder / "node.pem"
        self.trusted, self.members = str(folder / "company-ca.pem"), ["n1"]
        Path(self.trusted).write_bytes(pem(self._authority))
        self.renew_certificate()

    def renew_certificate(self):
        signed, new = sign(["127.0.0.1"], self._authority, days=90), self._key_file.with_suffix(".new")
        new.touch(0o600)
        new.write_bytes(pem(signed) + signed.key_as())
        new.replace(self._key_file)
        return pem(signed).decode()

    def arguments(self, name):
        peers = ",".join(f"{member}:127.0.0.1:{self.port(member)}" for member in self.members if member != name)
        listener = f"ssl:{self.port(name) + 2000}:interface=127.0.0.1:privateKey={self._key_file}"
        words = ["-n", "nebula", "--id", name, "--port", str(self.port(name)), "--data-dir", self.data_dir(name)]
        words += ["--listen-clients", f"{listener}:certKey={self._key_file}", *self.flags.get(name, ())]
        return [*words, "--sources-file", f"{self.directory}/sources.toml", *(["--peers", peers] if peers else [])]

    def environ(self, name):
        """The folder has a link to today's source, which an earlier release must not import."""
        return super().environ(name) | ({"PYTHONSAFEPATH": "1"} if self.releases[name] else {})

    def restart_node(self, name, release=None):
        self.stop(name)
        self.releases[name] = release
        self.run_node(name)

    def run_node(self, name):
        self.members += [name] if name not in self.members else []
        self.spawn(name)

        def is_ready():
            assert self.processes[name].poll() is None, self.log(name)[-2000:]
            return self.page(name, "readyz")

        eventually(f"{name} is ready", is_ready, START_S)

    def page(self, name, path):
        url = f"http://127.0.0.1:{self.port(name) + 3000}/{path}"
        return subprocess.run(["curl", "-sf", "--noproxy", "*", url], capture_output=True).returncode == 0


class YearTests(RunbookCase):
    def setUp(self):
        super().setUp()
        del self.terminal.environ["NEBULA_BROKERS"]
        self.terminal.environ["PASSWORD"] = PASSWORD
        self.folder = self.terminal.folder
        self.live = CompanyCluster(self.terminal.base, self.folder)
        self.small_disk = self.live.data_dir("n4")
        need_root("small disks")
        os.mkdir(self.small_disk)
        self.type(f"mount -t tmpfs -o size=192m,mode=700 tmpfs {self.small_disk}")
        self.addCleanup(self.type, f"umount {self.small_disk}")
        self.addCleanup(self.live.close)
        self.load = ShopLoad(self.live.bootstrap, self.live.trusted)
        self.addCleanup(self.load.stop)

    def type(self, line, any_exit=False):
        return self.terminal.run(["bash", "-o", "pipefail", "-c", line], any_exit=any_exit)

    def play(self, block, **names):
        """Run a block of the manual, with other words in place of some."""
        text = block.text
        for old, new in names.items():
            text = text.replace(old, new)
        if block.kind == "console":  # its output is that of an idle cluster
            text = "\n".join(line for line, _expected in commands(Block("console", text)))
        return self.type(f"set -e\n{self.terminal.moved(text)}")

    def wait_for(self, line, pattern):
        """Repeat a command until it prints the pattern, and return the match."""
        printed = [""]

        def matches():
            time.sleep(0.5)
            printed[0] = self.type(line, any_exit=True)
            return re.search(pattern, printed[0])

        try:
            return eventually(line, matches, START_S)
        except ClusterFailed:
            self.fail(f"{line} does not print {pattern!r}, but:\n{printed[0]}")

    def follow_advice(self, line, command, deletes=False):
        """Run the advice that a command prints. Advice that deletes must only say so, until --yes is added."""
        advice = self.wait_for(line, rf"`(nebula {command}[^`]*)`")[1]
        printed = self.type(advice)
        self.assertEqual(("--yes" in advice, "add --yes" in printed or not deletes), (False, True), printed)
        if "add --yes" in printed:
            self.assertIn("\ncluster: ", printed)
            self.type(f"{advice} --yes")

    def assert_healthy(self):
        self.wait_for("nebula doctor", re.escape(HEALTHY))

    def backup_bytes(self):
        self.play(*steps("backup.md", "Create a backup"))
        return sum(path.stat().st_size for path in (self.folder / "kept/topics").rglob("*.batches"))

    def test_a_year(self):
        """If this failed, a routine procedure would not end under load, would hit another cluster, or would give
        clients an error that the manual does not announce."""
        for step in (
            self.set_up_from_a_file,
            self.grow_to_three_nodes,
            self.roll_back_and_upgrade,
            self.protect_a_topic,
            self.change_a_password,
            self.renew_the_certificate,
            self.add_a_standby,
            self.drill_with_the_standby,
            self.rotate_the_secret,
            self.replace_the_first_node,
            self.replace_a_disk,
            self.enlarge_a_full_disk,
            self.free_disk_space,
            self.restore_a_deleted_topic,
            self.erase_a_customer,
            self.drill_with_the_backup,
            self.enable_tiered_storage,
        ):
            step()
            self.load.assert_progress(step.__name__)
        self.assert_healthy()
        self.load.finish()

    def set_up_from_a_file(self):
        """The last release creates the cluster, which so has an upgrade to finalize."""
        (self.folder / "sources.toml").touch(0o600)
        self.live.releases["n1"] = RELEASES[-1]
        self.live.run_node("n1")
        self.type(f"NEBULA_CA=company-ca.pem nebula login secret -b 127.0.0.1:{self.live.port('n1') + 2000}")
        self.live.restart_node("n1")
        (self.folder / "cluster.toml").write_text(cluster_file())
        self.type("nebula apply cluster.toml --yes")
        self.load.start()
        self.type("nebula apply cluster.toml --yes && nebula apply cluster.toml --check")

    def grow_to_three_nodes(self):
        for name in ("n2", "n3"):
            self.live.run_node(name)
        self.follow_advice("nebula doctor", "members balance --replicas")
        self.assert_healthy()

    def roll_back_and_upgrade(self):
        for release in (RELEASES[-1], None):
            for name in self.live.members:
                self.live.restart_node(name, release)
                if name == "n1":
                    self.wait_for("nebula doctor", "An upgrade is in progress")
            self.load.assert_progress(f"a rolling restart with {release}")
        self.follow_advice("nebula doctor", "upgrade")
        self.wait_for("nebula doctor", rf"(?s)\A(?!.*upgrade).*{re.escape(HEALTHY)}")

    def protect_a_topic(self):
        self.play(steps("retention.md", "Deletion protection")[0])
        self.assertIn("is protected", self.type("! nebula topic delete orders --yes"))
        self.assertIn("no longer protected", self.type("! nebula apply cluster.toml --prune --check"))

    def change_a_password(self):
        """The manual's procedure, and then clients that were forgotten with the old password."""
        add, remove = steps("authentication.md", "Change a password without an outage")
        self.play(add)
        password = (self.folder / "billing-2.password").read_text().strip()
        self.load.run("billing-2", partial(self.load.billing, user="billing-2", password=password))
        self.load.stop("billing")
        self.play(remove)
        forgotten = [self.load.producer("billing") for _ in range(8)]

        def refusals():
            for producer in forgotten:
                producer.produce("orders", "never stored")
                producer.poll(0.1)
            return self.live.log("n1").count("too many failed attempts")

        eventually("the old user is locked out", refusals, START_S)
        for _ in range(10):
            refusals()
            with self.load.client("mailers") as other:
                self.assertIn("mails", other.topics())
        for each in forgotten:
            each.purge()

    def renew_the_certificate(self):
        certificate = self.live.renew_certificate()
        for address in map(self.live.client_address, self.live.members):
            eventually("the new certificate", lambda at=address: ssl.get_server_certificate(at) == certificate)

    def add_a_standby(self):
        self.standby = ProcessCluster(1, settings=SETTINGS, secured=True)
        sources = Path(self.standby.directory, "sources.toml")
        self.standby.flags["n1"] = ["--sources-file", str(sources)]
        for path, name, other in (
            (sources, "live", self.live),
            (self.folder / "sources.toml", "standby", self.standby),
        ):
            user, password = ("standby", PASSWORD) if other is self.live else other.login
            path.touch(0o600)
            path.write_text(
                f'[{name}]\nbrokers = "{other.bootstrap}"\nca = "{other.trusted}"\n'
                f'user = "{user}"\npassword = "{password}"\n'
            )
        self.enterContext(self.standby)
        secret = f"{self.standby.directory}/secret"
        self.type(f"nebula login {secret} -b {self.standby.bootstrap} --context standby --no-switch")
        self.type("seq 50 | nebula produce refunds")

    def drill_with_the_standby(self):
        """A promotion needs stopped clients, so the drill uses a topic without load. Then the standby follows all."""
        for source, target in (("live", "standby"), ("standby", "admin")):
            self.type(f"nebula mirror create {source} --topics refunds -b {target}")
            self.wait_for(f"nebula mirror status {source} -b {target}", "ready for promotion")
            self.type(f"nebula mirror promote {source} --fence -b {target}")
            self.wait_for(f"nebula doctor -b {'admin' if source == 'live' else source}", "fenced.*: refunds")
        self.type("seq 51 60 | nebula produce refunds")
        self.type("nebula topic delete _schemas --yes -b standby")  # the promotion has reserved schema IDs in it
        self.type("nebula mirror create live -b standby")
        self.follow_advice("nebula doctor -b standby", "mirror create")
        self.wait_for("nebula consume refunds -e -b standby", r"\b60\b")
        self.wait_for("nebula doctor -b standby", "Everything works")
        self.assert_healthy()

    def rotate_the_secret(self):
        before = Path(self.live.trusted).read_bytes()
        self.play(steps("security.md", "Rotate the secret")[0])
        self.assertEqual(Path(self.live.trusted).read_bytes(), before)
        self.assert_healthy()

    def replace_the_first_node(self):
        """The context names only that node. The next backup must not copy the moved topics again."""
        self.type("nebula topic create bulk -p 2 && head -c 900000 /dev/urandom | base64 | nebula produce bulk")
        before = self.backup_bytes()
        self.live.run_node("n4")
        self.follow_advice("nebula doctor", "members balance")
        drain, remove = steps("scaling.md", "Decommission a node")
        self.play(drain, n4="n1")
        self.live.stop("n1")
        self.live.members.remove("n1")
        self.wait_for("nebula doctor", "n1 is drained and stopped")
        self.play(remove, n4="n1")
        self.assert_healthy()
        self.assertLess(self.backup_bytes() - before, 1_000_000)

    def replace_a_disk(self):
        self.live.kill("n2")
        self.wait_for("nebula doctor", "Do: start n2")
        self.load.assert_progress("the loss of n2")
        self.type("nebula doctor --bundle", any_exit=True)
        with ZipFile(*self.folder.glob("*.zip")) as bundle:
            self.assertIn("n2", bundle.read("doctor.json").decode())
        self.live.wipe("n2")
        self.live.run_node("n2")
        self.assert_healthy()

    def enlarge_a_full_disk(self):
        with open(f"{self.small_disk}/unrelated", "wb", buffering=0) as file, contextlib.suppress(OSError):
            while True:
                file.write(bytes(MIB))
        self.wait_for("nebula doctor", "(?s)The disk of n4 is full.*enlarge the disk")
        self.load.assert_progress("the disk of n4 has filled up")
        self.type(f"mount -o remount,size=1g {self.small_disk}")
        self.assert_healthy()

    def free_disk_space(self):
        self.type("nebula topic create logs -p 1 -c segment.bytes=100000")
        self.type("for _ in 1 2 3; do head -c 200000 /dev/urandom | base64 -w 1000 | nebula produce logs; done")
        self.type("nebula consume logs -g archive -n 801")  # all records; deleting the only group would release none
        self.type("nebula consume logs -g tried-once -n 2 && nebula topic alter logs -c retention.ms=1s --yes")
        self.wait_for("nebula topic describe logs", "These groups delay a deletion: tried-once")
        self.assertIn("add --yes", self.type("nebula group delete tried-once"))
        self.type("nebula group delete tried-once --yes")
        self.wait_for("nebula topic describe logs -o json", '"records": 0')

    def restore_a_deleted_topic(self):
        """Restore a deleted topic whose consumer still runs at first.
        The standby's copy then belongs to the deleted topic."""
        seen = []

        def audit(is_stopping):
            with self.load.client("audit") as client, client.consume("refunds", group="audit") as records:
                while not is_stopping():
                    seen.extend(int(record.value) for record in records.poll(timeout=0.2))

        self.load.run("audit", audit)
        self.wait_for("nebula group lag audit -o json", '"lag": 0')
        self.load.stop("audit")
        self.backup_bytes()
        self.type("nebula topic delete refunds --yes")
        self.type("nebula acl add audit read topic logs")
        with self.load.client("audit") as client, client.consume("logs", group="audit") as member:
            eventually("the group has a member", lambda: member.poll(timeout=0.2) is None or member.assignment())
            self.assertIn("have members: audit", self.type("! nebula backup restore kept -t refunds"))
        self.play(*steps("backup.md", "Bring a deleted topic back"), orders="refunds")
        self.load.run("audit", audit)
        self.type("echo 61 | nebula produce refunds")
        eventually("the consumer continues", lambda: 61 in seen, START_S)
        self.load.stop("audit")
        self.assertEqual(seen, list(range(1, 62)))

        self.follow_advice("nebula doctor -b standby", "topic delete refunds", deletes=True)
        self.wait_for("nebula doctor -b standby", "Everything works")
        for cluster in ("admin", "standby"):
            self.wait_for(f"nebula consume refunds -e -b {cluster} | wc -l", r"\A61\n")

    def erase_a_customer(self):
        self.type("printf 'customer-17=Ada Lovelace\\ncustomer-18=Alan Turing\\n' | nebula produce customers -K =")
        erase, check = steps("erasure.md", "Erase a key in a compacted topic")
        self.play(erase, **{"=1d": "=1s"})
        for option in ("", " -b standby"):
            self.wait_for(check.text.replace(" -e", f" -e{option}"), r"\A0 customer-17 \S*\n\Z")
        self.assertIn("Alan Turing", self.type("nebula consume customers -e"))

    def drill_with_the_backup(self):
        """The next backup must still be that of the live cluster."""
        self.backup_bytes()
        self.type("nebula backup check kept")
        with ProcessCluster(1, settings=SETTINGS, secured=True) as new:
            self.type(f"nebula login {new.directory}/secret -b {new.bootstrap} --context new --no-switch")
            self.play(*steps("backup.md", "Restore a backup"), **{"192.0.2.21:7001": "new"})
            self.assertEqual(self.type("nebula consume refunds -e -b new | wc -l"), "61\n")
            self.assertNotIn("Lovelace", self.type("nebula consume customers -e -b new"))
        self.backup_bytes()

    def enable_tiered_storage(self):
        """The load's final check reads the first orders from the bucket."""
        server = shared_server()
        url = server.new_url()
        for name in self.live.members:
            self.live.flags[name] = ["--tier", url, "--tier-keys-file", server.keys_file]
            self.live.restart_node(name)
        self.play(steps("tiered-storage.md", "Enable tiered storage")[1])
        times = "-c local.retention.ms=1s -c segment.ms=5s -c nebula.tier.upload.ms=5s"
        self.type(f"nebula topic alter orders -c remote.storage.enable=true {times}")
        self.wait_for("nebula topic describe orders -o json", '(?s)("local_start": [1-9].*){2}')
        for command in ("create", "check"):
            self.type(f"nebula backup {command} {url} --s3-keys-file {server.keys_file}")
