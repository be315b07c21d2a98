"""Refusals that share a Kafka error code are distinguished by fields, not by their wording."""

from nebula.client.core.connections import apis
from nebula.errors import ClientError
from nebula.wire import errors
from tests.client.scripted import ScriptedCase, one_row

TIER = "quick"


class RefusalTypeTests(ScriptedCase):
    def test_a_lost_quorum(self):
        """If this failed, `doctor` would advise waiting for a quorum that is lost, or giving up one that returns."""
        for fields, is_lost in (
            ({"error_message": "in any words", "is_quorum_lost": True}, True),
            ({"error_message": "in any words"}, False),
        ):
            self.begin()
            self.always(apis.METADATA, {"brokers": [], "topics": []})
            self.always(apis.DESCRIBE_CLUSTER, {"error_code": errors.LEADER_NOT_AVAILABLE, **fields})
            error = self.assertRaises(ClientError, self.result, self.client.nodes(timeout=1))
            self.assertIs((error.__cause__ or error).is_quorum_lost, is_lost)

    def test_a_group_of_another_type(self):
        """If this failed, a consumer would advise deleting a group that it can join later, or not explain its wait."""
        for group_type, message, is_ruled_out in (
            ("share", "in any words", True),
            ("Classic", "Group g is not a consumer group.", False),
            ("", "Group g is not a consumer group.", True),
            ("", "in any words", False),
        ):
            self.begin()
            self.always(apis.GROUP_HEARTBEAT, {"error_code": errors.GROUP_ID_NOT_FOUND, "error_message": message})
            self.always(apis.LIST_GROUPS, one_row(group_id="g", group_type=group_type))
            self.result(self.client.consume("stars", group="g", protocol="consumer"))
            self.run_until(lambda: self.warnings("cannot join"))
            self.assertEqual(self.warnings("nebula group delete g"), is_ruled_out)
