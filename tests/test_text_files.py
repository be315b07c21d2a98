"""The encodings and permissions of users' text files, and formulas in CSV cells."""

from io import BytesIO
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.text_files import UnclearText, decode_text, escape_formula, first_line, is_public, lines_as_utf8

TIER = "quick"


class TextFileTests(SynchronousTestCase):
    def test_each_byte_order_mark(self):
        """If this failed, a password or a last line would change with the editor that has saved it."""
        for encoding in ("utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"):
            data = "\ufeff é \r\nlast".encode(encoding)
            self.assertEqual((decode_text(data), first_line(BytesIO(data))), (" é \r\nlast", " é "))
            self.assertEqual(list(lines_as_utf8(BytesIO(data))), [" é \r\n".encode(), b"last"])
            self.assertEqual(list(lines_as_utf8(["\ufeff".encode(encoding)])), [])

    def test_unclear_encodings_are_refused(self):
        """If this failed, text would be guessed or cut off."""
        truncated = "a\nb".encode("utf-16")[:-1]
        for data, phrase in ((b"a\n\xe9", "line 2 is not UTF-8"), (b"abc\0", "zero bytes"), (truncated, "UTF-16")):
            self.assertIn(phrase, str(self.assertRaises(UnclearText, decode_text, data)))
        self.assertIn("line 2", str(self.assertRaises(UnclearText, list, lines_as_utf8(BytesIO(truncated)))))

    def test_only_world_readable_files_are_public(self):
        """If this failed, a key that every user can read would get no warning."""
        path = Path(self.mktemp())
        path.parent.chmod(0o755)
        self.assertEqual((is_public(path), is_public(path.parent)), (False, False))
        path.touch()
        for mode in (0o600, 0o663, 0o604):
            path.chmod(mode)
            self.assertEqual(is_public(path), mode == 0o604)

    def test_formulas_are_escaped(self):
        """If this failed, a spreadsheet would run a record, or numbers would become text."""
        for cell in ("=1", "+a", "-1+1", "@a", "\ta", "\ra", "-1\n"):
            self.assertEqual(escape_formula(cell), f"'{cell}")
        for cell in ("", "a=1", "-1", "+1.5e-3"):
            self.assertEqual(escape_formula(cell), cell)
