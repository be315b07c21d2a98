"""The files that `nebula apply` accepts, and the places and causes with which it refuses others."""

import os
import tomllib

from nebula.cli.apply.declaration import DeclaredTopic
from nebula.cli.apply.locations import toml_string
from nebula.client import Acl
from tests.cli.apply.files import ENVIRON, EXAMPLE, acl_entry, declare
from tests.cli.fake_cluster import FakeClusterCase

TIER = "quick"

MISTAKES = [
    ("[topic.a]", "line 1, topic: Unknown key. Did you mean topics?"),
    ("[topics.a]\n\npartition = 3", "line 3, topics.a.partition: Unknown key. Did you mean partitions?"),
    ("[topics.a]\n[topics.shop.orders]", 'line 2, topics.shop.orders: Unknown key. Put a name with dots in quotes'),
    ('[topics.a]\nretention.ms = "3d"', "line 2, topics.a.retention: Unknown key. A config belongs in"),
    ('[[topics]]\nname = "a"', "line 1, topics: Give each entry a table"),
    ("[topics.a]\npartitions = true", "line 2, topics.a.partitions: This must be a whole number"),
    ("[topics.a]\npartitions = 0", "line 2, topics.a.partitions: This must be between 1 and 10,000"),
    ("[topics.a]\nconfigs.retension.ms = 1", "line 2, topics.a.configs.retension.ms: Unknown topic config name"),
    ("[topics.a]\nconfigs.retention.ms = 1.000", "line 2, topics.a.configs.retention.ms: retention.ms=1.000: write"),
    ('[topics.a.configs]\nretention.ms = 1\n"retention.ms" = 2', 'line 3, topics.a.configs."retention.ms": This co'),
    ("[topics.a]\nconfigs.nebula.restoring = true", "line 2, topics.a.configs.nebula.restoring: Only Nebula's"),
    ('[topics.a_b]\n[topics."a.b"]', 'line 2, topics."a.b": The name collides with a_b'),
    ('[topics."a b"]', "line 1, topics.\"a b\": Topic name is invalid"),
    ("[topics.__consumer_offsets]", "Nebula manages this internal topic"),
    ("[groups.g]\nconfigs.retention.ms = 1", "line 2, groups.g.configs.retention.ms: Unknown config"),
    ('[cluster.configs]\nretention.ms = "1d"', "did you mean log.retention.ms?"),
    ('[users.a]\npassword = "hunter2"', "line 2, users.a.password: Unknown key. A password does not belong"),
    ('[users.a]\npassword_env = "hunter2"', "line 2, users.a.password_env: This environment variable is not set"),
    ('[users.a]\npassword_file = "absent"', "absent cannot be read"),
    ('[users.a]\npassword_env = "A"\npassword_file = "b"', "line 1, users.a: Give either"),
    ('[acls]\nuser = "a"', "line 1, acls: Begin each entry with [[acls]]"),
    (acl_entry() + acl_entry(operation="raed"), "line 7, acls: 'raed' is not an ACL operation"),
    (acl_entry() + acl_entry(name="t*"), "line 11, acls.name: 't*' is not a valid topic name"),
    (acl_entry(more='deny = "false"'), "line 6, acls.deny: This must be true or false"),
    (acl_entry(more="denied = true"), "line 6, acls.denied: Unknown key. The keys here are user,"),
    (acl_entry(more='host = "db1"'), "line 6, acls.host: This must be an IP address"),
    (acl_entry(name="*", more="prefix = true"), "line 6, acls.prefix:"),
    (acl_entry(user="a "), "line 2, acls.user: This must have"),
    (acl_entry(user="a\u200bb"), "zero width space"),
    ('acls = [\n{user="a", operations="all", kind="cluster"},\n{user="a", kind="cluster"},\n]', "line 3, acls: The k"),
    ('[[acls]]\noperations = [\n"read",\n]\nkind = "group"\nuser = 1', "line 6, acls.user: This must be a string"),
    ("[[quotas]]\nproducer_byte_rate = 1", "line 1, quotas: Give a user"),
    ('[[quotas]]\nuser = "a"\nrequest_percentage = 1.000', "line 3, quotas.request_percentage:"),
    ('[[quotas]]\nip = "*"\nproducer_byte_rate = 1', "line 1, quotas: Unknown quota"),
    ('[[quotas]]\nuser = "a"\n[[quotas]]\nuser = "a"', "line 3, quotas: An earlier entry"),
    ('[[quotas]]\nuser = "a"\n[[quotas]]\nuser = "User:a"', "line 3, quotas: An earlier entry"),
    ('[[quotas]]\nuser = "<default>"', 'line 2, quotas.user: Write "*"'),
    ('[[quotas]]\nuser = "User:"', "line 2, quotas.user: This must have"),
    ('[users."User:a"]', "without its prefix: a"),
    (acl_entry(name="shop.*").replace("topic", "group"), "line 5, acls.name: A * within a name is no wildcard"),
    ("[topics.a]\n[topics.a]", "at line 2"),
    ("[topics.a]\nconfigs.retention.ms = 3d\n", 'in quotes, as in "3d"'),
    ("[users.a]\npassword_env = \u201cA\u201d\n", "left double quotation mark"),
    ('[users.a]\npassword_file = "C:\\Users\\a"\n', "Windows path in single quotes"),
    ("```toml\n[topics.a]\n```", "code fence"),
    ("# nothing\n", "The file declares nothing"),
]  # fmt: skip


class ParsingTests(FakeClusterCase):
    def test_the_example_of_the_manual(self):
        """If this failed, a value would reach the cluster in another form than the file means."""
        file = declare(EXAMPLE)
        configs = {"retention.ms": "2592000000", "nebula.deletion.protection": "true"}
        compacted = DeclaredTopic(configs={"cleanup.policy": "compact"})
        self.assertEqual(file.topics, {"orders": DeclaredTopic(6, 3, configs), "billing.invoices": compacted})
        self.assertEqual(file.groups, {"mailers": {"share.delivery.count.limit": "10"}})
        self.assertEqual((file.users, file.defaults), ({"billing": "sesame"}, {"log.retention.ms": "1209600000"}))
        self.assertEqual(
            [*file.acls], [Acl("User:billing", each, "topic", "billing.", True) for each in ("read", "write")]
        )
        self.assertEqual(file.quotas[(("user", "billing"),)].values, {"producer_byte_rate": 10 << 20})
        self.assertNotIn("sesame", repr(file))

    def test_files_as_editors_save_them(self):
        """If this failed, a file from Windows would be refused, or give another cluster."""
        crlf = EXAMPLE.replace("\n", "\r\n")
        for data in (
            crlf.encode("utf-8-sig"),
            crlf.encode("utf-16"),
            crlf.encode() + b"\x1a",
            EXAMPLE.replace("\n", "\r").encode(),
            EXAMPLE.replace("\n", " \t\r\r\n").encode(),
            EXAMPLE.replace("[[acls]]", "\ufeff[[acls]]").strip().encode(),
        ):
            self.assertEqual(declare(data), declare(EXAMPLE))

    def test_password_sources(self):
        """If this failed, a password would get a line ending or a byte-order mark, or depend on the directory."""
        (self.folder / "secret").write_bytes("sésame\r\nother\r\n".encode("utf-16"))
        text = '[users.a]\npassword_file = "secret"\n[users.b]\npassword_env = "B"\n[users.c]'
        self.assertEqual(declare(text, self.folder, {"B": "open\r"}).users, {"a": "sésame", "b": "open", "c": None})

    def test_mistakes_are_refused_with_their_places(self):
        """If this failed, a mistake would reach the cluster, be hard to find, or show a password."""
        os.environ.update(ENVIRON)
        for text, message in MISTAKES:
            (path := self.folder / "cluster.toml").write_text(text, encoding="utf-8")
            self.expect(1, f"apply {path} --yes", f"{path}", message, "Nothing was changed.", without=["hunter2"])

    def test_contradicting_options(self):
        """If this failed, --check or --export could change a cluster, or an export overwrite a file."""
        path = self.file("cluster.toml", "mine")
        for options in ("", f"{path} --check --yes", "--export --yes", "--export --prune", "--export -o json"):
            self.expect(2, f"apply {options}")
        self.expect(1, f"apply --export {path}", "is not overwritten")
        self.assertEqual((self.folder / "cluster.toml").read_text(), "mine")

    def test_exported_strings_have_no_control_characters(self):
        """If this failed, an export could send escape sequences to a terminal, or not be read again."""
        text = "".join(map(chr, range(0xA0)))
        self.assertTrue(toml_string(text).isprintable())
        self.assertEqual(tomllib.loads(f"name = {toml_string(text)}"), {"name": text})
