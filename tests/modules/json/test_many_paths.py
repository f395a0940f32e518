"""JSON.MSET with many paths in one document scans it once, and gives the results of single edits."""

import random

from ironkv.modules.json.state import nodes, open_document, paths
from ironkv.modules.json.state.editing import edited
from ironkv.modules.json.state.effort import Effort
from ironkv.modules.json.state.open_document import OpenDocument
from tests.state.commands.local import Local


def test_a_document_is_not_scanned_again_for_each_path(monkeypatch):
    scanned = []
    scan = nodes.open_object
    for module in (nodes, paths, open_document):
        monkeypatch.setattr(module, "open_object", lambda text: scanned.append(len(text)) or scan(text))
    local = Local()
    local.do('JSON.SET k $ {"in":{"old":1}}')
    local.do("JSON.MSET " + " ".join(f"k $.in.n{number} 1 other $ 1" for number in range(200)))
    assert sum(scanned) < 100
    assert local.do("JSON.OBJLEN k .in") == 201


def test_an_open_document_has_the_text_and_size_that_single_edits_give():
    rng = random.Random(1)
    values = ["1", '"s"', "{}", "[]", '[1,{"a":[]}]', '{"a":{"a":1,"é\\n":[2,3]},"b":[{}]}']
    for _ in range(200):
        root = values[-1].encode()
        document = OpenDocument(root)
        for _ in range(10):
            location = tuple(rng.choices(["a", "a", "b", "é\n", 0, 1], k=rng.randint(1, 3)))
            value = rng.choice(values).encode()
            may_add = rng.random() < 0.5

            def change(_, old, value=value, may_add=may_add):
                return value if old is not None or may_add else None

            root = edited(root, [location], change, Effort())
            document.set(location, value, may_add=may_add)
            assert (document.text(), document.size) == (root, len(root))
