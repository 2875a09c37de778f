"""The help of a command with many options: examples and common options first, then one section for each subject.

On a terminal, the examples would scroll away. So `--help` prints one screen there, and `--help-all` everything.
"""

from __future__ import annotations

from collections.abc import Mapping
from inspect import cleandoc
from typing import Any

import click

lazy from meshcron.cli.base.screen import terminal_width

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
    """A command whose first screen of help covers common tasks. `common` has its options, each with a short text."""

    def __init__(self, *args: Any, examples: str, common: Mapping[str, str], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.examples = examples
        self.common = common
        self.params.append(
            click.Option(
                ["--help-all"], is_flag=True, is_eager=True, expose_value=False, hidden=True, callback=self._print_all
            )
        )

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write one screen for a terminal, and everything for a pipe."""
        if not terminal_width():
            self._format_all(ctx, formatter)
            return
        self.format_usage(ctx, formatter)
        self._format_examples(formatter)
        names = [name for name, _ in self._sections(ctx)[COMMON]]
        with formatter.section("Common options"):
            formatter.write_dl(list(zip(names, self.common.values(), strict=True)))
        formatter.write(f"\nFor all options: {ctx.command_path} --help-all\n")

    def _print_all(self, ctx: click.Context, _param: click.Parameter, is_given: bool) -> None:
        if is_given and not ctx.resilient_parsing:
            formatter = ctx.make_formatter()
            self._format_all(ctx, formatter)
            click.echo(formatter.getvalue(), nl=False)
            ctx.exit()

    def _format_examples(self, formatter: click.HelpFormatter) -> None:
        with formatter.section("Examples"):
            formatter.write_text(f"\b\n{self.examples}")  # \b stops click from wrapping the lines

    def _format_all(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the summary, the examples, the common options, the rest of the description and the other options."""
        summary, _, details = cleandoc(self.help or "").partition("\n\n")
        self.format_usage(ctx, formatter)
        formatter.write_paragraph()
        with formatter.indentation():
            formatter.write_text(summary)
        self._format_examples(formatter)
        for title, rows in self._sections(ctx).items():
            with formatter.section(title):
                formatter.write_dl(rows, col_max=NAME_COLUMNS)
            if title == COMMON:
                with formatter.section("Notes"):
                    formatter.write_text(details)

    def _sections(self, ctx: click.Context) -> dict[str, list[tuple[str, str]]]:
        """The rows of the visible options by title. Each option is in one section."""
        options = {param.opts[0]: param for param in self.get_params(ctx) if isinstance(param, click.Option)}
        titled = [(COMMON, options.pop(name)) for name in self.common]
        titled += [(option.section, option) for option in options.values() if isinstance(option, SectionOption)]
        titled += [(OTHER, option) for option in options.values() if not isinstance(option, SectionOption)]
        sections: dict[str, list[tuple[str, str]]] = {}
        for title, option in titled:
            if row := option.get_help_record(ctx):
                sections.setdefault(title, []).append(row)
        return sections


class FlatLongHelp(LongHelp):
    """A `LongHelp` whose complete help is click's own: one list of options, without examples."""

    def _format_all(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        click.Command.format_help(self, ctx, formatter)
