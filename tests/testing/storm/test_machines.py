"""The network commands and HTTP requests of a storm, without a real network."""

import os
import urllib.request
from email.message import Message
from functools import partial
from http.client import IncompleteRead
from io import BytesIO
from threading import Event, Thread
from typing import Any
from unittest.mock import Mock
from urllib.error import HTTPError

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.storm import machines
from nebula.testing.storm.shelter import Privileges

TIER = "quick"

PATIENCE_S = 60.0


class CutTests(SynchronousTestCase):
    """Two nodes that are cut off, each by another thread."""

    def test_both_are_mended_at_once(self) -> None:
        """If this failed, a node could stay cut off after its fault is healed,
        and the storm would blame the cluster."""
        directory = self.mktemp()
        os.makedirs(directory)
        self.patch(machines.fork_server, "fork_from_here", lambda _prepare: None)  # later tests need theirs
        cluster = machines.Machines(3, directory, {}, Privileges(), False)
        inputs: list[str] = []
        self.patch(machines.subprocess, "run", lambda _command, input, **_given: inputs.append(input))
        cuts = [cluster.cut([(name, "n3")]) for name in ("n1", "n2")]
        self.assertEqual(inputs[-1].count("drop;"), 2)
        started, overtaken = Event(), Event()

        def slow(_command: Any, input: str, **_given: Any) -> None:
            if started.is_set():
                overtaken.set()
            else:
                started.set()
                overtaken.wait(0.1)  # nobody may overtake it
            inputs.append(input)

        self.patch(machines.subprocess, "run", slow)
        threads = [Thread(target=cluster.restore_links, args=(cut,)) for cut in cuts]
        threads[0].start()
        self.assertTrue(started.wait(PATIENCE_S))
        threads[1].start()
        for thread in threads:
            thread.join(PATIENCE_S)
        self.assertEqual([text.count("drop;") for text in inputs[-2:]], [1, 0])


class PageTests(SynchronousTestCase):
    """Requests to a node's HTTP port."""

    def setUp(self):
        directory = self.mktemp()
        os.makedirs(directory)
        self.patch(machines.fork_server, "fork_from_here", lambda _prepare: None)  # later tests need theirs
        self.cluster = machines.Machines(3, directory, {}, Privileges(), False)

    def fetch_error(self, error, expected):
        self.patch(urllib.request, "urlopen", Mock(side_effect=error))
        return self.assertRaises(expected, self.cluster.fetch_page, "n1", "healthz")

    def test_errors_reach_the_caller(self) -> None:
        """If this failed, a node that is killed in the middle of a response would end the storm with an IndexError."""
        for error, expected in (IncompleteRead(b""), OSError), (TimeoutError(), TimeoutError), (KeyError(), KeyError):
            self.fetch_error(error, expected)

    def test_the_body_of_an_error(self):
        """If this failed, a node that is killed while it says why it is not ready would count as a violation."""
        unready = partial(HTTPError, "url", 503, "Service Unavailable", Message())
        self.assertEqual(self.fetch_error(unready(BytesIO(b"no leader")), HTTPError).read(), b"no leader")
        self.fetch_error(unready(Mock(closed=False, read=Mock(side_effect=IncompleteRead(b"", 92)))), ConnectionError)
