"""Log lines as text and as JSON."""

import json
import logging
import sys

from ironkv.system.log_format import JsonLines, TextLines


def test_json_line_has_all_fields() -> None:
    try:
        raise ValueError("of\ntwo lines")
    except ValueError:
        record = logging.LogRecord(
            "ironkv.node", logging.ERROR, "x.py", 1, "it %s", ("broke",), sys.exc_info()
        )
    record.created = 1_700_000_000.25
    text = JsonLines().format(record)
    assert "\n" not in text
    line = json.loads(text)
    assert line.pop("error").endswith("ValueError: of\ntwo lines")
    assert line == {
        "time": "2023-11-14T22:13:20.250+00:00",
        "level": "error",
        "logger": "ironkv.node",
        "message": "it broke",
    }


FORGED = "x\n2027-01-05 10:00:00,000 CRITICAL ironkv: forged\r\x1b[2J\x9b1m\x85\u2028\u202e größe"


def record_of_a_client() -> logging.LogRecord:
    try:
        raise ValueError(FORGED)
    except ValueError:
        return logging.LogRecord("ironkv", logging.ERROR, "x.py", 1, "user %s", (FORGED,), sys.exc_info())


def test_client_cannot_forge_a_line_of_text() -> None:
    first, *traceback = TextLines().format(record_of_a_client()).split("\n")
    assert first.endswith(
        r"user x\n2027-01-05 10:00:00,000 CRITICAL ironkv: forged\r\x1b[2J\x9b1m\x85\u2028\u202e größe"
    )
    assert traceback[0] == "  Traceback (most recent call last):"
    assert all(line.startswith("  ") and line.isprintable() for line in traceback)


def test_json_line_has_no_control_characters() -> None:
    text = JsonLines().format(record_of_a_client())
    assert text.isprintable()
    assert json.loads(text)["message"] == f"user {FORGED}"
