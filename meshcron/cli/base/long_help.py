"""The help of a command with many options: examples and common options first, then one section for each subject."""

from __future__ import annotations

from collections.abc import Sequence
from inspect import cleandoc
from typing import Any

import click

COMMON = "Options"
"""The heading of the common options. Programs that read the help look for it."""
OTHER = "Other options"

NAME_COLUMNS = 22
"""The width of the column with the options' names. click's 30 leave too little for the text in 80 columns."""


class SectionOption(click.Option):
    """An option that `LongHelp` lists under the title `section`."""

    def __init__(self, *args: Any, section: str, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.section = section


class LongHelp(click.Command):
    """A command whose first screen of help covers common tasks. `common` names the options to show there, in order."""

    def __init__(self, *args: Any, examples: str, common: Sequence[str], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.examples = examples
        self.common = common

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the summary, the examples, the common options, the rest of the description and the other options."""
        summary, _, details = cleandoc(self.help or "").partition("\n\n")
        self.format_usage(ctx, formatter)
        formatter.write_paragraph()
        with formatter.indentation():
            formatter.write_text(summary)
        with formatter.section("Examples"):
            formatter.write_text(f"\b\n{self.examples}")  # \b stops click from wrapping the lines
        for title, rows in self._sections(ctx).items():
            with formatter.section(title):
                formatter.write_dl(rows, col_max=NAME_COLUMNS)
            if title == COMMON:
                with formatter.section("Notes"):
                    formatter.write_text(details)

    def _sections(self, ctx: click.Context) -> dict[str, list[tuple[str, str]]]:
        """The rows of the visible options by title. Each option is in one section."""
        options = {one.opts[0]: one for one in self.get_params(ctx) if isinstance(one, click.Option)}
        titled = [(COMMON, options.pop(name)) for name in self.common]
        titled += [(one.section, one) for one in options.values() if isinstance(one, SectionOption)]
        titled += [(OTHER, one) for one in options.values() if not isinstance(one, SectionOption)]
        sections: dict[str, list[tuple[str, str]]] = {}
        for title, option in titled:
            if row := option.get_help_record(ctx):
                sections.setdefault(title, []).append(row)
        return sections
