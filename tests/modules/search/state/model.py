"""Model of FT.SEARCH: random documents, random queries, and a plain scan that answers them.

The model shares no code with the engine. A query is generated together with its meaning, so the parser is
tested, too. Any test can use it: create an index from `HASH_INDEX` or `JSON_INDEX`, store `as_hash` or
`as_json` of some `random_document`, send a `random_search`, and pass the reply to `check`.
"""

import math
import struct
from collections.abc import Callable
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cache
from itertools import pairwise, product
from random import Random
from typing import Any

import pytest

_FIELDS = {
    "title": "TEXT WEIGHT 3 SORTABLE UNF",
    "body": "TEXT NOSTEM",
    "tag": "TAG INDEXMISSING",
    "n": "NUMERIC INDEXMISSING",
    "place": "GEO",
    "v": "VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
}
HASH_INDEX = "SCHEMA " + " ".join(f"{name} {kind}" for name, kind in _FIELDS.items())
JSON_INDEX = "ON JSON SCHEMA " + " ".join(f"$.{name}[*] AS {name} {kind}" for name, kind in _FIELDS.items())

WEIGHTS = {"title": 3, "body": 1}
STEMS = {"running": "run", "runs": "run", "cats": "cat"}
WORDS = (*STEMS, "run", "cat", "cart", "dog", "zoë", "the")
TAGS = ("red", "rose", "blue", "dark blue")
ORIGIN = struct.pack("<2f", 0, 0)

Document = dict[str, list[Any]]
"""The values of each field. A hash has one value in each."""
Corpus = dict[str, Document]


def random_document(chance: Random, values_max: int) -> Document:
    def text() -> str:
        return " ".join(chance.choices(WORDS, k=chance.randint(1, 7)))

    makers: dict[str, Callable[[], Any]] = {
        "title": text,
        "body": text,
        "tag": lambda: chance.choice(TAGS),
        "n": lambda: "bad" if chance.random() < 0.04 else chance.randint(-3, 3),
        "place": lambda: (chance.choice((-179, 0, 1, 179)), chance.choice((-80, 0, 1))),
        "v": lambda: [chance.randint(-2, 2), chance.randint(-2, 2)],
    }
    names = [name for name in makers if chance.random() < 0.8] or ["tag"]
    return {name: [makers[name]() for _ in range(chance.randint(1, values_max))] for name in names}


def as_json(document: Document) -> dict[str, Any]:
    fields = dict(document)
    if "place" in fields:
        fields["place"] = [f"{longitude},{latitude}" for longitude, latitude in document["place"]]
    return fields


def as_hash(document: Document) -> dict[str, Any]:
    fields = {name: values[0] for name, values in as_json(document).items()}
    if "v" in fields:
        fields["v"] = struct.pack("<2f", *fields["v"])
    return fields


# -- text


def words_of(document: Document, field: str) -> list[tuple[int, str]]:
    """Return the positions and words of a field. Values, and all the more fields, are far apart."""
    found = []
    for at, text in enumerate(document.get(field, ())):
        start = 1000 * at + 100_000 * list(WEIGHTS).index(field)
        found += enumerate((word for word in text.split() if word != "the"), start)
    return found


def length_of(document: Document) -> int:
    return sum(weight * len(words_of(document, field)) for field, weight in WEIGHTS.items())


@cache
def edit_distance(one: str, other: str) -> int:
    if not one or not other:
        return len(one) + len(other)
    replaced = edit_distance(one[1:], other[1:]) + (one[0] != other[0])
    return min(replaced, edit_distance(one[1:], other) + 1, edit_distance(one, other[1:]) + 1)


def bm25(corpus: Corpus, document: Document, frequency: int, having: int | None) -> float:
    average = sum(map(length_of, corpus.values())) / len(corpus)
    if not average:
        return 0.0
    rarity = 1.0 if having is None else math.log(1 + (len(corpus) - having + 0.5) / (having + 0.5))
    return rarity * frequency * 2.2 / (frequency + 1.2 * (0.25 + 0.75 * length_of(document) / average))


# -- conditions


@dataclass
class Condition:
    text: str
    matches: Callable[[Document], bool]
    score: Callable[[Corpus, Document], float] = lambda corpus, document: 0.0
    """Score of a document that matches."""
    positions: Callable[[Document], list[int]] = lambda document: []


def _words(text: str, fields: tuple[str, ...], *terms: Callable[[str, str], bool]) -> Condition:
    """Return the condition for some terms, each of which says whether it covers a field's word."""

    def positions(document: Document, term: Callable[[str, str], bool], among: Any) -> list[int]:
        return [at for field in among for at, word in words_of(document, field) if term(field, word)]

    def all_positions(document: Document) -> list[int]:
        return [at for term in terms for at in positions(document, term, fields)]

    def score(corpus: Corpus, document: Document) -> float:
        total = 0.0
        for term in terms:
            if positions(document, term, fields):
                frequency = sum(WEIGHTS[field] * len(positions(document, term, [field])) for field in WEIGHTS)
                having = sum(bool(positions(other, term, WEIGHTS)) for other in corpus.values())
                total += bm25(corpus, document, frequency, having)
        return total

    return Condition(text, lambda document: bool(all_positions(document)), score, all_positions)


def _exact(chance: Random, fields: tuple[str, ...]) -> Condition:
    word = chance.choice(WORDS[:-1])
    return _words(f'"{word}"', fields, lambda field, other: other == word)


def _word(chance: Random, fields: tuple[str, ...]) -> Condition:
    word = chance.choice(WORDS[:-1])
    stem = STEMS.get(word, word)
    pattern = chance.choice(("ru*", "ca*", "*at", "*un*", "w'c?t*'", "w'zo?'", "w'*n*n?'"))
    distance = chance.randint(1, 3)
    stemmed = _words(
        word.upper(),
        fields,
        lambda field, other: other == word,
        lambda field, other: field == "title" and STEMS.get(other) == stem,
        lambda field, other: field == "title" and other == stem != word,
    )
    matching = _words(pattern, fields, lambda field, other: fnmatchcase(other, pattern.strip("w'")))
    signs = "%" * distance
    fuzzy = _words(signs + word + signs, fields, lambda field, other: edit_distance(word, other) <= distance)
    return chance.choice((stemmed, stemmed, matching, fuzzy, _exact(chance, fields)))


def _close(text: str, words: list[Condition], slop: int, in_order: bool) -> Condition:
    def matches(document: Document) -> bool:
        return any(
            max(chosen) - min(chosen) + 1 - len(chosen) <= slop
            and (not in_order or all(one < other for one, other in pairwise(chosen)))
            for chosen in product(*(word.positions(document) for word in words))
        )

    return Condition(text, matches, lambda *where: sum(word.score(*where) for word in words))


def _text(chance: Random) -> Condition:
    fields = chance.choice((("title",), ("body",), ("title", "body")))
    kind = chance.random()
    if kind < 0.6:
        condition = _word(chance, fields)
    elif kind < 0.8:
        words = [_exact(chance, fields) for _ in range(chance.choice((2, 2, 3)))]
        condition = _close('"' + " ".join(word.text.strip('"') for word in words) + '"', words, 0, True)
    else:
        words = [_word(chance, fields) for _ in range(chance.choice((2, 3)))]
        slop = chance.randint(0, 2)
        in_order = chance.random() < 0.5
        text = f"({' '.join(word.text for word in words)})=>{{$slop: {slop}; $inorder: {in_order}}}"
        condition = _close(text, words, slop, in_order)
    if len(fields) == 1 or chance.random() < 0.5:
        condition.text = f"@{'|'.join(fields)}:({condition.text})"
    return condition


def _tags(chance: Random) -> Condition:
    patterns = chance.sample((*TAGS, "ro*", "*lue", "absent"), chance.randint(1, 3))

    def has(document: Document, pattern: str) -> bool:
        return any(fnmatchcase(tag, pattern) for tag in document.get("tag", ()))

    def score(corpus: Corpus, document: Document) -> float:
        return sum(
            bm25(corpus, document, 1, sum(has(other, pattern) for other in corpus.values()))
            for pattern in patterns
            if has(document, pattern)
        )

    text = "@tag:{" + " | ".join(patterns).upper() + "}"
    return Condition(text, lambda document: any(has(document, pattern) for pattern in patterns), score)


def _any_value(text: str, field: str, test: Callable[[Any], bool]) -> Condition:
    return Condition(text, lambda document: any(map(test, document.get(field, ()))))


def _kilometers(longitude: float, latitude: float, center_longitude: float) -> float:
    """Return the distance to a place on the equator."""
    return 6372.8 * math.acos(
        math.cos(math.radians(latitude)) * math.cos(math.radians(longitude - center_longitude))
    )


def _other_field(chance: Random) -> Condition:
    low = chance.randint(-3, 3)
    high = chance.randint(-3, 3)
    longitude = chance.choice((0, 180))
    kilometers = chance.choice((50, 130, 9500))
    missing = chance.choice(("tag", "n"))
    return chance.choice(
        (
            _any_value(f"@n:[{low} {high}]", "n", lambda n: low <= n <= high),
            _any_value(f"@n:[({low} +inf]", "n", lambda n: low < n),
            _any_value(f"@n:[-inf ({high}]", "n", lambda n: n < high),
            _any_value(f"@n>={low}", "n", lambda n: n >= low),
            _any_value(f"@n=={low}", "n", lambda n: n == low),
            Condition(f"@n!={low}", lambda document: low not in document.get("n", ())),
            _any_value(
                f"@place:[{longitude} 0 {kilometers} km]",
                "place",
                lambda place: _kilometers(*place, longitude) <= kilometers,
            ),
            _any_value(f"@v:[VECTOR_RANGE {abs(low)} $origin]", "v", lambda v: _square(v) <= abs(low)),
            Condition(f"ismissing(@{missing})", lambda document: missing not in document),
        )
    )


def _square(vector: list[int]) -> int:
    return vector[0] ** 2 + vector[1] ** 2


def random_condition(chance: Random, depth: int) -> Condition:
    if depth == 0 or chance.random() < 0.25:
        return chance.choice((_text, _text, _tags, _other_field))(chance)
    one = random_condition(chance, depth - 1)
    both = (one, random_condition(chance, depth - 1))

    def of_matching(parts: tuple[Condition, ...]) -> Callable[[Corpus, Document], float]:
        return lambda corpus, document: sum(
            part.score(corpus, document) for part in parts if part.matches(document)
        )

    def all_match(document: Document) -> bool:
        return all(part.matches(document) for part in both)

    def any_matches(document: Document) -> bool:
        return any(part.matches(document) for part in both)

    return chance.choice(
        (
            Condition(f"({one.text} {both[1].text})", all_match, of_matching(both)),
            Condition(f"({one.text} | {both[1].text})", any_matches, of_matching(both)),
            Condition(f"({one.text} | {both[1].text})", any_matches, of_matching(both)),
            Condition(f"-({one.text})", lambda document: not one.matches(document)),
            Condition(f"~({one.text})", lambda document: True, of_matching((one,))),
            Condition(f"({one.text} the)=>{{$weight: 2}}", one.matches, lambda *where: 2 * one.score(*where)),
        )
    )


# -- requests


@dataclass
class RandomSearch:
    condition: Condition
    nearest: int | None
    sort_by: str | None
    descending: bool

    @property
    def query(self) -> str:
        knn = "" if self.nearest is None else f"=>[KNN {self.nearest} @v $origin AS distance]"
        return self.condition.text + knn

    def options(self, offset: int, count: int) -> list[Any]:
        order = [] if self.sort_by is None else ["SORTBY", self.sort_by, "DESC" if self.descending else "ASC"]
        return ["NOCONTENT", "WITHSCORES", "PARAMS", 2, "origin", ORIGIN, *order, "LIMIT", offset, count]


def random_search(chance: Random) -> RandomSearch:
    nearest = chance.choice((None, None, None, None, 0, 1, 3, 99))
    condition = random_condition(chance, chance.randint(0, 3))
    if chance.random() < 0.1:
        condition = Condition("*", lambda document: True)
        if nearest is None:
            condition.score = lambda corpus, document: bm25(corpus, document, 1, None)
    orders = [None, None, "n", "title", "tag"]
    if nearest is not None:
        orders += ["distance"] * 3
    return RandomSearch(condition, nearest, chance.choice(orders), chance.random() < 0.5)


def scan(documents: Corpus, request: RandomSearch) -> dict[str, float]:
    """Return the score of each key that a request finds. With SORTBY, the keys are in their order."""
    corpus = {key: document for key, document in documents.items() if "bad" not in document.get("n", ())}
    keys = [key for key, document in corpus.items() if request.condition.matches(document)]
    distances = {key: min(map(_square, corpus[key]["v"])) for key in keys if "v" in corpus[key]}
    if request.nearest is not None:
        keys = sorted(distances, key=lambda key: (distances[key], key))[: request.nearest]
    if (field := request.sort_by) is not None:
        values = {key: corpus[key][field][0] for key in keys if field in corpus[key]}
        if field == "distance":
            values = {key: distances[key] for key in keys}
        keys = [
            *sorted(values, key=lambda key: (values[key], key), reverse=request.descending),
            *sorted(set(keys) - set(values), reverse=request.descending),
        ]
    return {key: request.condition.score(corpus, corpus[key]) for key in keys}


def check(documents: Corpus, request: RandomSearch, reply: list[Any]) -> None:
    """Compare a reply in RESP2 that has all results with a scan."""
    expected = scan(documents, request)
    scores = dict(zip(reply[1::2], map(float, reply[2::2]), strict=True))
    assert reply[0] == len(expected), request.query
    assert scores == pytest.approx(expected), request.query
    # The scan's scores differ in their last bits, so they cannot say which documents tie.
    order = list(expected) if request.sort_by else sorted(scores, key=lambda key: (-scores[key], key))
    assert reply[1::2] == order, request.query
