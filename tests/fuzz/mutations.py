"""Changes an input with material from Hypothesis, the words of its parser, boundary values and parts of the seeds."""

from __future__ import annotations

import json
import re
import string
from collections.abc import Iterator
from random import Random
from typing import Any, NamedTuple

from hypothesis import strategies as st

from tests.fuzz.boundaries import DATES, DURATIONS, INSTANTS, NUMBERS, ZONES
from tests.fuzz.target import Target, text_of

ODD_WORDS = [
    *"\u00b2\u0663",  # digits for str.isdigit and for \d
    *"\u212a\u0130\u017f\u00df",  # letters that turn into others when their case changes
    *"\u2028\x85\x1c\r",  # line breaks for str.splitlines
    *"\u00a0\ufeff\U0001f600\0%{['\"\\",
    *["$(", "\\ud800", "1e999", "9" * 4400],  # int() refuses more than 4,300 digits
    *map(str, NUMBERS),
    *DATES,
    *DURATIONS,
]

ODD_VALUES = [
    *[None, True, False, 1.5, 1e308, "", " ", "\ud800", "never", [], [[]], [None], {}, {"": ""}, {"a": None}],
    *NUMBERS,
    *DATES,
    *INSTANTS,
    *DURATIONS,
    *ZONES,
]

REPEATED_BYTES = [40, 400, 3000, 9000]

JSON_SHARE = 0.93
"""The share of the mutations of a JSON target that keep the input valid JSON."""

Container = dict[str, Any] | list[Any]


TOKEN = re.compile(rb"[A-Za-z]+|\d+|.", re.DOTALL)
NUMBER = re.compile(rb"\d+")


class Material(NamedTuple):
    """What Hypothesis generates for a series of mutations."""

    fragments: list[bytes]
    numbers: list[int]
    values: list[Any]
    """JSON values."""


_TEXTS = st.text(max_size=8) | st.text(st.characters(codec="ascii"), max_size=4)
_SCALARS = st.one_of(_TEXTS, st.integers(), st.floats(), st.dates().map(str), st.datetimes().map("{:%FT%TZ}".format))

MATERIALS = st.builds(
    Material,
    fragments=st.lists(st.binary(max_size=8) | _SCALARS.map(str).map(str.encode), min_size=6, max_size=12),
    numbers=st.lists(st.integers(0, 70) | st.integers(), min_size=4, max_size=8),
    values=st.lists(
        _SCALARS | st.lists(_SCALARS, max_size=3) | st.dictionaries(_TEXTS, _SCALARS, max_size=2),
        min_size=2,
        max_size=4,
    ),
)


class Mutator:
    def __init__(self, target: Target, words: set[str]) -> None:
        """`words` are those that the parser knows."""
        self._is_json = target.is_json
        self._seeds = target.seeds
        self._words = [word.encode(errors="surrogatepass") for word in sorted(words) + ODD_WORDS * 3]
        self._material = Material([], [], [])
        self._random = Random()
        self._known_members: list[tuple[str, Any]] = []
        if target.is_json:
            places = [place for seed in target.seeds for place in _places(json.loads(seed))]
            self._known_members = [(key, parent[key]) for parent, key in places if isinstance(parent, dict)]

    def mutate(self, data: bytes, material: Material, random: Random) -> bytes:
        self._material, self._random = material, random
        if self._is_json and random.random() < JSON_SHARE:
            return self._mutate_json(data)
        return self._mutate_text(data)

    def _mutate_text(self, data: bytes) -> bytes:
        weights = {
            self._insert_word: 250,
            self._insert_fragment: 120,
            self._insert_from_seed: 140,
            self._insert_from_itself: 80,
            self._insert_character: 120,
            self._change_byte: 60,
            self._change_number: 100,
            self._erase: 124,
            self._repeat_chunk: 6,
        }
        [mutation] = self._random.choices(list(weights), list(weights.values()))
        return mutation(data or b" ")

    def _insert(self, data: bytes, inserted: bytes) -> bytes:
        """Insert bytes anywhere, or put them before, after or in place of a word, a number or a character."""
        if self._random.random() < 1 / 4:
            start = self._random.randint(0, len(data))
            end = start + self._random.choice([0, 0, 1, 2])
        else:
            first, last = self._random.choice(list(TOKEN.finditer(data))).span()
            start, end = self._random.choice([(first, first), (last, last), (first, last), (first, last)])
        return data[:start] + inserted + data[end:]

    def _span_in(self, data: bytes) -> tuple[int, int]:
        start = self._random.randrange(len(data))
        return start, start + self._random.randint(1, self._random.choice([2, 8, 40, len(data)]))

    def _insert_word(self, data: bytes) -> bytes:
        return self._insert(data, self._random.choice(self._words))

    def _insert_fragment(self, data: bytes) -> bytes:
        return self._insert(data, self._random.choice(self._material.fragments))

    def _insert_from_seed(self, data: bytes) -> bytes:
        seed = self._random.choice(self._seeds)
        start, end = self._span_in(seed)
        return self._insert(data, seed[start:end])

    def _insert_from_itself(self, data: bytes) -> bytes:
        start, end = self._span_in(data)
        return self._insert(data, data[start:end])

    def _insert_character(self, data: bytes) -> bytes:
        return self._insert(data, self._random.choice(string.printable).encode())

    def _change_byte(self, data: bytes) -> bytes:
        changed = bytearray(data)
        changed[self._random.randrange(len(data))] ^= self._random.randint(1, 255)
        return bytes(changed)

    def _change_number(self, data: bytes) -> bytes:
        numbers = list(NUMBER.finditer(data))
        if not numbers:
            return self._change_byte(data)
        start, end = self._random.choice(numbers).span()
        return b"%b%d%b" % (data[:start], self._random.choice(self._material.numbers), data[end:])

    def _erase(self, data: bytes) -> bytes:
        start, end = self._span_in(data)
        return data[:start] + data[end:]

    def _repeat_chunk(self, data: bytes) -> bytes:
        """This finds quadratic and exponential time, and deep recursion."""
        start = self._random.randrange(len(data))
        chunk = data[start : start + self._random.randint(1, 8)]
        count = self._random.choice(REPEATED_BYTES) // len(chunk)
        return data[:start] + chunk * count + data[start:]

    def _mutate_json(self, data: bytes) -> bytes:
        try:
            document = json.loads(data)
            places = list(_places(document))
        except ValueError, RecursionError:
            places = []
        if not places:
            return self._mutate_text(data)
        parent, key = self._random.choice(places)
        weights = {self._remove: 7, self._replace: 15}
        if isinstance(parent[key], str):
            weights[self._edit_string] = 55
        if isinstance(parent, dict):
            weights |= {self._add_known_member: 20, self._edit_key: 3}
        [mutation] = self._random.choices(list(weights), list(weights.values()))
        mutation(parent, key)
        return json.dumps(document).encode()

    def _remove(self, parent: Container, key: Any) -> None:
        del parent[key]

    def _replace(self, parent: Container, key: Any) -> None:
        parent[key] = self._random.choice(self._random.choice([ODD_VALUES, self._material.values]))

    def _edit_string(self, parent: Container, key: Any) -> None:
        parent[key] = self._edited(parent[key])

    def _add_known_member(self, parent: dict[str, Any], key: str) -> None:
        known_key, value = self._random.choice(self._known_members)
        parent[known_key] = value

    def _edit_key(self, parent: dict[str, Any], key: str) -> None:
        parent[self._edited(key)] = parent.pop(key)

    def _edited(self, text: str) -> str:
        return text_of(self._mutate_text(text.encode(errors="surrogatepass")))


def _places(value: Any) -> Iterator[tuple[Container, Any]]:
    """The container and the key or index of each value in a JSON document."""
    if not isinstance(value, dict | list):
        return
    for key in value if isinstance(value, dict) else range(len(value)):
        yield value, key
        yield from _places(value[key])
