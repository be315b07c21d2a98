"""The selection of jobs by their errors and their keys."""

import re

from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.output import printable, table
from nebula.records.job_selection import (
    JobId,
    JobSelection,
    error_filter,
    error_pattern,
    first_line,
    key_name,
    matches_error,
    matches_pattern,
)

TIER = "quick"

ERRORS = (
    "TimeoutError: ",
    "OSError: <html>\r\n<head>",
    "OSError: \x1b[31mHTTP 503",
    "OSError: C:\\temp",
    "OSError: 7\ta",
    "KeyError: HTTP 404 for user 123",
    "KeyError: HTTP 503 for user 123",
)


class ErrorFilterTests(SynchronousTestCase):
    def test_a_printed_error_selects_its_own_jobs(self):
        """If this failed, a line that is copied from `nebula job list` would select no jobs, or other ones."""
        for error in ERRORS:
            for line in table([{"error": error_pattern(error)}, {"error": first_line(error)}])[1:]:
                for pattern in (line, "=" + line):
                    self.assertEqual(
                        [exception for exception in ERRORS if matches_error(pattern, exception)], [error], pattern
                    )

    def test_numbers_beside_escapes_must_match(self):
        """If this failed, discarding the jobs with one status would discard those with another."""
        self.assertFalse(matches_error(r"\x1b[31mHTTP 404", ERRORS[2]))

    def test_a_filter_in_any_case(self):
        """If this failed, the console's search would miss errors, or a plain filter would discard more jobs."""
        matches = [
            matches_error(each, "TimeoutError: user 7") for each in ("~timeout", "~USER #", "~user 8", "timeout")
        ]
        self.assertEqual(matches, [True, True, False, False])

    def test_status_codes_stay_in_patterns(self):
        """If this failed, one sum would have both the jobs to retry and those to discard, or each ID would have one."""
        for error, pattern in (
            ("HTTP Error 503: user 404", "HTTP Error 503: user #"),
            ("status_code=429, Status: 500", "status_code=429, Status: 500"),
            ("HTTP 4040, status 404a, code 404", "HTTP #, status #, code #"),
        ):
            self.assertEqual(error_pattern(error), pattern)

    def test_a_pattern_decides_only_what_holds_for_all_its_errors(self):
        """If this failed, an index would discard other retries than a search of their records."""
        errors = [f"HTTP {code} for user {user}" for code in (404, 503) for user in (7, 503)]
        for filter_text, verdicts in (
            ("=HTTP 404 for user #", [True, False]),
            ("=HTTP # for user #", [False, False]),
            ("HTTP # for user #", [True, True]),
            ("~http # FOR user", [True, True]),
            ("=HTTP 503 for user 7", [False, None]),
            ("503", [None, True]),
            ("=timeout", [False, False]),
        ):
            self.assertEqual([matches_pattern(filter_text, error_pattern(each)) for each in errors[::2]], verdicts)
            for error in errors:
                self.assertIn(
                    matches_pattern(filter_text, error_pattern(error)), (None, matches_error(filter_text, error))
                )

    def test_the_filter_of_a_row_selects_exactly_that_row(self):
        """If this failed, discarding one row of `nebula job list` would delete the jobs of other rows."""
        errors = [*ERRORS, "TimeoutError:", *(f"error code {code}" for code in (1020, 1021, 404, 503))]
        for error in errors:
            wanted = error_filter(error_pattern(error), error)
            self.assertEqual(
                [each for each in errors if matches_error(wanted, each)],
                [each for each in errors if error_pattern(each) == error_pattern(error)],
            )

    def test_errors_that_are_counted_by_their_type_have_no_filter(self):
        """If this failed, the row for the rarer errors of a type would also discard its frequent ones."""
        self.assertEqual(error_filter("ConnectionError", "ConnectionError: host qzx is down"), "")


class KeyNameTests(SynchronousTestCase):
    def test_a_name_selects_only_its_key(self):
        """If this failed, a key that is copied from a list would select no jobs, or those of another key."""
        long = b"x" * 201
        keys = [b"a", b"a ", b"", b"\xff", b"\x1b[2J", "é".encode(), b"base64:YQ==", long, long + b"y"]
        keys.append(key_name(long).encode())
        for key in keys:
            self.assertRegex(printable(name := key_name(key)), f"^{re.escape(name.strip())}$")
            for given in name, key:
                selection = JobSelection.parse(None, None, given)
                self.assertEqual([each for each in [None, *keys] if selection.has(JobId("t", 0, 0), "", each)], [key])
        self.assertEqual(JobSelection.parse(None, None, long.decode()).key, key_name(long))
