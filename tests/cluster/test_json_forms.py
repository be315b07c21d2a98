"""Commands as the releases wrote them into the controller's log."""

from typing import get_args

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster import commands as c
from nebula.cluster.access.acls import AddRules, Filter, Operation, Pattern, RemoveRules, Resource, Rule
from nebula.cluster.access.auth_modes import AuthMode, SetAuthMode
from nebula.cluster.access.quotas import AlterQuotas
from nebula.cluster.access.tokens import (
    AddCountedJoinToken,
    AddJoinToken,
    DelegationToken,
    EndToken,
    MakeToken,
    RevokeJoinToken,
    UseJoinToken,
)
from nebula.cluster.access.users import DropCredential, SetCredential
from nebula.cluster.mirrors import (
    ClaimMirroredLogs,
    CopyMirrorAcls,
    MarkMirrorCopies,
    MirroredLog,
    PromoteMirror,
    RecordPromotion,
    ReportMirrorLoss,
    SetMirror,
    SetMirroredLogs,
)
from nebula.model import DecodeError

TIER = "quick"

RULE = Rule("User:a", "*", Operation.READ, Resource.TOPIC, Pattern.LITERAL, "t", True)
WRITTEN = {
    '"CreateTopic","configs":{"a":"1"},"name":"t","partitions":[[0,["n1"]]],"topic_id":"i"':
        c.CreateTopic("t", "i", ((0, ("n1",)),), {"a": "1"}),
    '"DeleteTopic","name":"t"': c.DeleteTopic("t"),
    '"RegisterNode","host":"h","incarnation":"i","name":"n","port":1': c.RegisterNode("n", "i", "h", 1),
    '"RegisterNode","clients":[["c",2]],"founded":3,"host":"h","incarnation":"i","name":"n","port":1,"rack":"a","raft":["r",3],"wish":4':
        c.RegisterNode("n", "i", "h", 1, (("c", 2),), 4, ("r", 3), 3, "a"),
    '"UnregisterNode","name":"n"': c.UnregisterNode("n"),
    '"FinalizeLevel","level":3': c.FinalizeLevel(3),
    '"FinalizeLevel","level":11,"time_ms":7': c.FinalizeLevel(11, 7),
    '"AllocateProducerIds","count":9,"node":"n"': c.AllocateProducerIds("n", 9),
    '"AllocateProducerIdsFrom","count":9,"floor":5,"node":"n"': c.AllocateProducerIdsFrom("n", 9, 5),
    '"SetConfigs","configs":{},"topic":"t"': c.SetConfigs("t", {}),
    '"EditConfigs","edits":[["a","delete",null]],"name":"t","replace":true,"scope":"topic"':
        c.EditConfigs("topic", "t", (("a", "delete", None),), True),
    '"AddPartitions","before":1,"partitions":[[0,["n1"]]],"topic":"t"': c.AddPartitions("t", 1, ((0, ("n1",)),)),
    '"Reassign","index":0,"replicas":["n2"],"topic":"t"': c.Reassign("t", 0, ("n2",)),
    '"FinishReassign","goal":["n2"],"group":1': c.FinishReassign(1, ("n2",)),
    '"SetCredential","iterations":4096,"mechanism":"m","salt":"0a","server_key":"0c","stored_key":"0b","user":"u"':
        SetCredential("u", "m", 4096, "0a", "0b", "0c"),
    '"DropCredential","mechanism":"m","user":"u"': DropCredential("u", "m"),
    '"AddRules","rules":[["User:a","*",3,2,3,"t",true]]': AddRules((RULE,)),
    '"RemoveRules","filters":[[null,null,1,1,1,null,null]]': RemoveRules((Filter(),)),
    '"AlterQuotas","entity":[["user",null]],"values":[["k",5],["l",null]]': AlterQuotas((("user", None),),
        (("k", 5.0), ("l", None))),
    '"MakeToken","token":["i","o","q",["r"],1,3,2,"s"]': MakeToken(DelegationToken("i", "o", "q", ("r",), 1, 3, 2,
        "s")),
    '"EndToken","ends_ms":2,"now_ms":1,"token_id":"i"': EndToken("i", 2, 1),
    '"AddJoinToken","digest":"d","expires_ms":1,"secret":"s","token_id":"i"': AddJoinToken("i", "d", "s", 1),
    '"AddCountedJoinToken","claims":["c"],"digest":"d","expires_ms":1,"nodes":2,"secret":"s","token_id":"i"':
        AddCountedJoinToken("i", "d", "s", 1, 2, ("c",)),
    '"UseJoinToken","claim":"c","token_id":"i"': UseJoinToken("i", "c"),
    '"SetAuthMode","mode":2,"node":"n"': SetAuthMode("n", AuthMode.DEMANDED),
    '"RevokeJoinToken","token_id":"i"': RevokeJoinToken("i"),
    '"SetDrained","drained":true,"name":"n"': c.SetDrained("n", True),
    '"RecreatePartition","group":1,"hosts":["n1"],"term":7': c.RecreatePartition(1, ("n1",), 7),
    '"RecordBackup","time_ms":5': c.RecordBackup(5),
    '"ForgetTier","topic_id":"ab"': c.ForgetTier("ab"),
    '"RecordTierStore","replaces":"ab","store_id":"cd","url":"s3://b/p"': c.RecordTierStore("cd", "s3://b/p", "ab"),
    '"SetMirror","access":true,"cluster_id":"c","created_ms":1,"groups":"g","name":"m","topics":"t"':
        SetMirror("m", "c", "t", "g", True, 1),
    '"SetMirror","access":true,"cluster_id":"c","created_ms":1,"groups":"g","name":"m","topics":"t","users":true':
        SetMirror("m", "c", "t", "g", True, 1, True),
    '"MarkMirrorCopies","added":["a"],"name":"m","removed":["b"]': MarkMirrorCopies("m", ("a",), ("b",)),
    '"PromoteMirror","delete":true,"name":"m"': PromoteMirror("m", True),
    '"RecordPromotion","delete":false,"name":"m","report":["r"]': RecordPromotion("m", report=("r",)),
    '"ClaimMirroredLogs","terms":[[1,2]]': ClaimMirroredLogs(((1, 2),)),
    '"SetMirroredLogs","logs":[[1,[2,3,4,[[5,6]]]]]': SetMirroredLogs(((1, MirroredLog(2, 3, 4, ((5, 6),))),)),
    '"CopyMirrorAcls","added":[["User:a","*",3,2,3,"t",true]],"name":"m","removed":[]': CopyMirrorAcls("m", (RULE,),
        ()),
    '"ReportMirrorLoss","diverged":"d","expired":[2,3],"group":1,"time_ms":4,"tombstones":true': ReportMirrorLoss(1, 4,
        "d", (2, 3), True),
}  # fmt: skip


def decoded(text: str) -> c.Command:
    return c.decode(b'{"kind":%b}' % text.encode())


class CommandTests(SynchronousTestCase):
    """Each kind, also without the fields that came later."""

    def test_released_bytes(self) -> None:
        """If this failed, a node would not read its controller's log after an upgrade,
        or read other values than were written."""
        self.assertEqual(set(map(type, WRITTEN.values())), set(get_args(c.Command)))
        for text, command in WRITTEN.items():
            self.assertEqual((decoded(text), repr(decoded(text))), (command, repr(command)))
            self.assertEqual(c.decode(c.encode(command)), command)

    def test_other_forms(self) -> None:
        """If this failed, a damaged command would be carried out:
        a filter that was cut short removes more rules than it names."""
        for text in (
            '"RemoveRules","filters":[["User:a"]]',
            '"AddRules","rules":[["User:a","*",99,2,3,"t",true]]',
            '"Reassign","topic":"t"',
            '"AddPartitions","before":1,"partitions":[[0,["n1"],1]],"topic":"t"',
            '"SetConfigs","configs":[],"topic":"t"',
            '"FinalizeLevel","level":99',
            '"Other"',
        ):
            self.assertRaises(DecodeError, decoded, text)
