"""Files of settings in each of the ways in which people save them."""

import codecs

import pytest

ENCODINGS = {
    "utf-8 with a mark": lambda text: codecs.BOM_UTF8 + text.encode(),
    "PowerShell": lambda text: codecs.BOM_UTF16_LE + text.replace("\n", "\r\n").encode("utf-16-le"),
    "big-endian": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "utf-16 without a mark": lambda text: text.encode("utf-16-le"),
}
saved_forms = pytest.mark.parametrize("saved", ENCODINGS.values(), ids=ENCODINGS)
SECRET = "0123456789abcdef"
