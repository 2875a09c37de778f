"""Renders form fields as HTML: each with its label, its value, and an error or a hint below it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from meshcron.errors import Conflict, InvalidRequest, InvalidSchedule
from meshcron.web.widgets.markup import Markup, join, tag


class FormFields:
    """The fields of one form. `texts` has their values and `wrong` their errors, by field name."""

    def __init__(self, texts: Mapping[str, str], wrong: Mapping[str, object]) -> None:
        self._texts = texts
        self._wrong = wrong

    def line(self, name: str, title: str, hint: object = "", **more: object) -> Markup:
        """A single-line input. `more` are HTML attributes."""
        given = {"name": name, "value": self._texts[name], "spellcheck": "false"}
        return self._labelled(name, title, hint, tag("input", **given, **(self._described(name) | more)))

    def area(self, name: str, title: str, hint: object = "", **more: object) -> Markup:
        """A multi-line input."""
        given = {"name": name, "spellcheck": "false"}
        content = f"\n{self._texts[name]}"  # a browser drops the first line end
        return self._labelled(name, title, hint, tag("textarea", content, **given, **(self._described(name) | more)))

    def choice(self, name: str, title: str, options: Mapping[str, str], hint: object = "", **more: object) -> Markup:
        """A drop-down list. `options` maps each value to its label."""
        return self.grouped(name, title, {"": options}, hint, **more)

    def grouped(
        self, name: str, title: str, groups: Mapping[str, Mapping[str, str]], hint: object = "", **more: object
    ) -> Markup:
        """A drop-down list with its options under headings. The heading "" is not shown."""
        shown = list[object]()
        for heading, options in groups.items():
            group = [
                tag("option", text, value=value, selected=value == self._texts[name]) for value, text in options.items()
            ]
            shown.append(tag("optgroup", group, label=heading) if heading and group else group)
        return self._labelled(name, title, hint, tag("select", shown, name=name, **(self._described(name) | more)))

    def picks(self, name: str, title: str, options: Mapping[str, str], checked: Sequence[str], hint: object) -> Markup:
        """A checkbox for each option. The checked values come first and keep their order, even if they are no option.

        An empty hidden input shows that the form has the field, even if nothing is checked.
        """
        labels = {value: options.get(value, f"{value} (not found)") for value in checked} | dict(options)
        boxes = [
            tag("label", tag("input", type="checkbox", name=name, value=value, checked=value in checked), " ", label)
            for value, label in labels.items()
        ]
        listed = tag("div", tag("input", type="hidden", name=name, value=""), boxes or "None yet.", id=f"picks-{name}")
        about = self._about(name, hint)
        return tag("fieldset", tag("legend", title), listed, about, class_="picks", aria_describedby=f"about-{name}")

    def hidden(self, name: str) -> Markup:
        """An input that only carries its value."""
        return tag("input", type="hidden", name=name, value=self._texts[name])

    def checkbox(self, name: str, title: str, hint: object = "") -> Markup:
        """A checkbox that sends `true` or `false`. Browsers omit an unchecked box, so a hidden input precedes it."""
        is_checked = self._texts[name] == "true"
        box = tag("input", type="checkbox", name=name, value="true", checked=is_checked, **self._described(name))
        unchecked = tag("input", type="hidden", name=name, value="false")
        return tag("div", unchecked, tag("label", box, " ", title, class_="checkbox"), self._about(name, hint))

    def any_wrong(self, *names: str) -> bool:
        """Whether one of the named fields has an error. Without names, checks all fields."""
        return any(name in self._wrong for name in names or self._wrong)

    def _described(self, name: str) -> dict[str, object]:
        wrong = name in self._wrong
        return {"aria_invalid": "true" if wrong else None, "aria_describedby": f"about-{name}", "autofocus": wrong}

    def _labelled(self, name: str, title: str, hint: object, control: Markup) -> Markup:
        return tag("div", tag("label", tag("span", title), control), self._about(name, hint))

    def _about(self, name: str, hint: object) -> Markup:
        wrong = self._wrong.get(name)
        text = message(wrong, name) if wrong else hint
        return tag("small", text, id=f"about-{name}", class_="wrong" if wrong else None)


def message(wrong: object, name: str = "") -> Markup:
    """An error as HTML: what is wrong, and what to try. `name` is the input at which it is shown."""
    if not isinstance(wrong, InvalidRequest | Conflict):
        return join(wrong)
    inner = "" if wrong.field == name else wrong.field.partition(".")[2]  # such as the name of a variable
    separator = ": " if wrong.why.startswith("there ") else " "  # such a reason has a subject of its own
    why = wrong.why if not inner or inner.rpartition(".")[2].isdigit() else f"{inner}{separator}{wrong.why}"
    return join(
        f"{why[:1].upper()}{why[1:]}", "" if why.endswith("?") else ".", f" Try: {wrong.hint}" if wrong.hint else ""
    )


def caret(wrong: object, schedule: str) -> Markup:
    """A schedule with a caret under the character that is wrong."""
    if not isinstance(wrong, InvalidSchedule) or not wrong.column:
        return Markup()
    return tag("pre", f"{schedule}\n{' ' * (wrong.column - 1)}^", class_="caret")
