"""`ironkv dump` writes no formula for a spreadsheet, and loses no byte."""

import ast
import csv
import io
import re

import pytest

from ironkv.cli.__main__ import main

pytestmark = pytest.mark.system

TEXTS = [
    b"=1+1", b"+A1", b"-2+3", b"@SUM(A1)", b"\t=1", b"\r=1", b" =1", b"a;=1+1", b'a;"=1', b'"=1+1"', b"'=1",
    "=größe".encode(), "größe".encode(), "＝1".encode(), b"=\xff", b"a\n=1", b"\x1b[2J",
]  # fmt: skip
NUMBERS = ["-5", "+1", "-1.5e-3", "-.5", "-inf"]


def rows_of(capsys, path, *words):
    assert main(["dump", path, *words, "--format", "csv"]) == 0
    written = capsys.readouterr().out
    for separator in ",;":
        for row in csv.reader(io.StringIO(written, newline=""), delimiter=separator):
            for cell in row:
                assert cell.split(",")[0] in NUMBERS or not re.match(r"\s*[=+\-@＝]", cell), cell
    return [*csv.reader(io.StringIO(written, newline=""))]


def bytes_of(cell):
    return ast.literal_eval(f"b{cell}") if cell.startswith('"') else cell.encode()


def test_texts_stay_text_and_numbers_stay_numbers(builder, capsys):
    for text in TEXTS:
        builder.write([b"SET", text, text], [b"HSET", b"hash", text, text], [b"RPUSH", b"list", text])
    builder.write(*(f"ZADD scores {number} {number}" for number in NUMBERS))
    path = str(builder.stop())
    assert {bytes_of(row[1]) for row in rows_of(capsys, path)[1:]} == {*TEXTS, b"hash", b"list", b"scores"}
    assert [bytes_of(cell) for (cell,) in rows_of(capsys, path, "--key", "list")] == TEXTS
    fields = rows_of(capsys, path, "--key", "hash")
    assert {bytes_of(name): bytes_of(value) for name, value in fields} == {text: text for text in TEXTS}
    assert "größe" in dict(fields)
    assert [bytes_of(row[6]) for row in rows_of(capsys, path, "--log") if row[5] == "SET"] == TEXTS
    assert main(["dump", path, "--key", "scores", "--format", "csv"]) == 0
    scores = dict(csv.reader(io.StringIO(capsys.readouterr().out)))
    assert {name: float(score) for name, score in scores.items()} == {each: float(each) for each in NUMBERS}
    assert main(["dump", path, "--key", "hash"]) == 0
    assert "\x1b" not in capsys.readouterr().out
