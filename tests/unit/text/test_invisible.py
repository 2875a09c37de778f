"""Invisible characters in names and secrets."""

import pytest

from meshcron.text import invisible


@pytest.mark.parametrize("char", "\u200b\u00a0\u00ad\u202e\u2060\ufeff\u3164\ufe0f\u034f\x1b", ids=ascii)
def test_warning_names_the_code_point_of_an_invisible_character(char):
    assert invisible.in_name(f"back{char}up").startswith(f'"backup" contains the invisible character U+{ord(char):04X}')
    assert f"U+{ord(char):04X}" in invisible.in_secret("the value", f"hunter2{char}")


@pytest.mark.parametrize("text", ["backup", "s\u00e4ubern", "\u5907\u4efd", "\u092c\u0948\u0915", "a b", " a\n\tb\n"])
def test_visible_text_has_no_warning(text):
    assert (invisible.in_name(text), invisible.in_secret("the value", text)) == ("", "")
