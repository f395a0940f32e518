"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

ENGINE = ("tests/modules/search/state/test_against_scan.py",)

PLANTS = (
    Plant(
        "a reused document number inherits the frequency of a word",
        "modules/search/state/postings.py",
        "numbers.discard(number)",
        "pass",
        ENGINE,
    ),
    Plant(
        "the words of hidden documents count for the average length",
        "modules/search/state/view.py",
        "self.total_length -= int(contents.lengths[number])",
        "pass",
        ENGINE,
    ),
    Plant(
        "the rarity of a term counts only one layer of a view",
        "modules/search/state/scoring.py",
        "having += len(",
        "having = 1 + len(",
        ENGINE,
    ),
    Plant(
        "ties at the end of a page are decided by document number",
        "modules/search/state/matching.py",
        "first_in_order(tied, count - len(numbers), descending=descending)",
        "islice(tied, count - len(numbers))",
        ENGINE,
    ),
    Plant(
        "a moved vector keeps the owner of the removed one",
        "modules/search/state/vectors.py",
        "self._owners[row] = owner",
        "pass",
        ENGINE,
    ),
    Plant(
        "the nearest vectors are chosen by inexact products",
        "modules/search/state/vectors.py",
        "relative_error = (self._options.dimensions + 8) * float(limits.eps)",
        "relative_error = 0.0",
        ("tests/modules/search/state/test_vectors.py",),
    ),
)
