"""Changes an input in ways that the mutations of libFuzzer, which know only bytes, would rarely find."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from random import Random
from typing import Any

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


class Mutator:
    def __init__(self, target: Target, words: set[str], mutate_bytes: Callable[[bytes, int], bytes]) -> None:
        """`words` are those that the parser knows. `mutate_bytes` is libFuzzer's, and takes the largest size."""
        self._is_json = target.is_json
        self._words = sorted(words) + ODD_WORDS * 3
        self._mutate_bytes = mutate_bytes
        self._random = Random()
        self._known_members: list[tuple[str, Any]] = []
        if target.is_json:
            places = [place for seed in target.seeds for place in _places(json.loads(seed))]
            self._known_members = [(key, parent[key]) for parent, key in places if isinstance(parent, dict)]

    def mutate(self, data: bytes, size_max: int, seed: int) -> bytes:
        self._random.seed(seed)
        if self._is_json and self._random.random() < JSON_SHARE:
            return self._mutate_json(data)[:size_max]
        return self._mutate_text(data)[:size_max]

    def _mutate_text(self, data: bytes) -> bytes:
        mutations = [self._insert_word, self._repeat_chunk, self._call_libfuzzer]
        [mutation] = self._random.choices(mutations, weights=[250, 6, 744])
        return mutation(data or b" ")

    def _insert_word(self, data: bytes) -> bytes:
        start = self._random.randint(0, len(data))
        end = start + self._random.choice([0, 0, 1, 2])
        word = self._random.choice(self._words)
        return data[:start] + word.encode(errors="surrogatepass") + data[end:]

    def _repeat_chunk(self, data: bytes) -> bytes:
        """This finds quadratic and exponential time, and deep recursion."""
        start = self._random.randrange(len(data))
        chunk = data[start : start + self._random.randint(1, 8)]
        count = self._random.choice(REPEATED_BYTES) // len(chunk)
        return data[:start] + chunk * count + data[start:]

    def _call_libfuzzer(self, data: bytes) -> bytes:
        return self._mutate_bytes(data, len(data) + 40)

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
        parent[key] = self._random.choice(ODD_VALUES)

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
