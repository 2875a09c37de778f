"""Splitting of the tags that a user types."""

import random

import pytest

from meshcron.domain.tag_words import split_pairs


@pytest.mark.parametrize(
    "typed", ["", "web", "a=", "a=b", "regions=eu,us", "room=second floor", "owner=cn=ops,dc=lan", "url=/x?a=1&b=2"]
)
def test_a_single_pair_is_not_changed(typed):
    assert split_pairs(typed) == [typed]


@pytest.mark.parametrize("seed", range(20))
def test_joined_pairs_are_split_into_the_same_pairs(seed):
    rng = random.Random(seed)
    values = ["web", "web:2", "eu,us", "second floor", "Köln"]
    pairs = [f"key{number}={rng.choice(values)}" for number in range(rng.randint(1, 5))]
    pairs += rng.choice([[], ["owner=cn=ops,dc=lan"], ["empty="]])
    separator = rng.choice([",", ", ", " , ", ",,", ";", "; "])
    assert split_pairs(separator.join(pairs) + rng.choice(["", ",", ";"])) == pairs
