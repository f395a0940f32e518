"""Long sequences of commands agree with a plain model."""

from random import Random

import hiredis
import pytest

from ironkv.modules.json.state import document
from ironkv.modules.json.state.document import JsonDocument
from ironkv.state.keyspace import slot_codec
from ironkv.state.slots import slot_of
from tests.modules.json.model import FAILS, Model
from tests.profiles import scaled
from tests.state.commands.local import Local

KEY = b"key"
SLOT = slot_of(KEY)


@pytest.mark.parametrize("seed", range(2))
def test_random_commands_agree_with_the_model(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(document, "CHUNK_BYTES", 50)
    chance = Random(seed)
    local = Local(1_000)
    model = Model()
    reader = hiredis.Reader(replyError=lambda text: FAILS if "internal" not in text else text)
    for _ in range(scaled(3_000, in_ci=600)):
        call = model.draw(chance)
        before = local.db.values[SLOT].get(KEY)
        text_before = model.text()
        reader.feed(local.ask(call.words(KEY)))
        assert reader.gets() == model.run(call), (text_before, call)
        assert local.do("JSON.GET key") == model.text(), (text_before, call)
        assert (before and before.text()) == text_before, "a snapshot may still refer to the old document"
        if (text := model.text()) is not None:
            stored = local.db.values[SLOT][KEY]
            assert stored.size == len(text)
            assert [*stored.pieces(3)] == [*JsonDocument(text).pieces(3)]
        if chance.random() < 0.02:  # as after a restart
            image = list(slot_codec.encode_slot(local.db.values[SLOT], None))
            local.db.remove(KEY)
            slot_codec.decode_slot(local.db, SLOT, image)
