"""The script cache keeps its total size, instead of adding it up for each new script."""

from ironkv.state.tables.scripts import EVALUATED_MAX, ScriptCache
from ironkv.state.tables.size_limits import ENTRY_BYTES


class CountingPasses(dict):
    passes = 0

    def values(self):
        self.passes += 1
        return super().values()


def test_adding_scripts_keeps_the_size_without_a_pass_over_all_of_them():
    cache = ScriptCache(CountingPasses({b"first": b"return 1"}))
    for number in range(EVALUATED_MAX + 10):
        cache.add(b"%d" % number, b"x" * number, loaded=False)
    for sha, text in ((b"100", b"x" * 100), (b"new", b"return 2"), (b"new", b"return 2")):
        cache.add(sha, text, loaded=True)
    assert cache.loaded_bytes() == 8 + 100 + 8 + 3 * ENTRY_BYTES
    assert cache.texts.passes <= 1
