"""Calls procedures directly, with a fake client and a manual clock."""

from nebula.operations.feedback import Feedback
from tests.cli.fake_cluster import FakeClusterCase


class RecordedFeedback(Feedback):
    def __init__(self):
        self.notes, self.left_out = [], []

    def note(self, text):
        self.notes.append(text)

    def note_left_out(self, subject, error):
        self.left_out.append(subject)


class ProcedureCase(FakeClusterCase):
    def setUp(self):
        super().setUp()
        self.feedback = RecordedFeedback()
