"""The selection of jobs by their errors."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.cli.output import table
from nebula.records.job_selection import error_pattern, first_line, matches_error

TIER = "quick"

ERRORS = (
    "TimeoutError: ",
    "OSError: <html>\r\n<head>",
    "OSError: \x1b[31mHTTP 503",
    "OSError: C:\\temp",
    "OSError: 7\ta",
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
