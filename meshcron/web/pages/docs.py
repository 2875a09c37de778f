"""`/docs`: the OpenAPI document as a page."""

from __future__ import annotations

from functools import cache
from typing import Any

from meshcron.api.base.router import Router
from meshcron.web.page import Page
from meshcron.web.widgets.markup import Markup, join, tag, templates

Schema = dict[str, Any]


class DocsPage(Page):
    """Every request with its parameters, and every type with its fields."""

    def get(self) -> None:
        """Shows the reference, which is the same for every role."""
        reference = _reference(self.settings["router"], self.context.service.cluster.agent_view().version)
        self.show_page("docs.html", "API", reference=reference)


@cache
def _reference(router: Router, version: str) -> Markup:
    """The page without its frame. It never changes while the agent runs."""
    from meshcron.api.openapi import document  # noqa: PLC0415 - slow to import, and rarely needed

    described = document(router, version)
    sections: dict[str, list[tuple[str, str, Schema]]] = {section["name"]: [] for section in described["tags"]}
    for path, operations in described["paths"].items():
        for method, operation in operations.items():
            sections[operation["tags"][0]].append((method.upper(), path, operation))
    template = templates().load("docs_reference.html")
    return Markup(template.generate(document=described, sections=sections, field=_field, content=_content).decode())


def _field(name: str, schema: Schema, note: str = "") -> Markup:
    """A row with a name, its type and its meaning."""
    return join(tag("dt", name), tag("dd", _type(schema), note and f", {note}", _meaning(schema)))


def _content(content: Schema) -> Markup:
    """The type of a body. Its media type is named unless it is JSON."""
    return _either(
        [
            join(_type(body["schema"]), "" if media == "application/json" else f" as {media}", _meaning(body["schema"]))
            for media, body in content.items()
        ]
    )


def _meaning(schema: Schema) -> Markup:
    choices = (schema, *schema.get("anyOf", ()))
    return join(join(" ", tag("small", choice["description"])) for choice in choices if "description" in choice)


def _type(schema: Schema) -> Markup:
    """A type in words. A named type is a link."""
    match schema:
        case {"$ref": reference}:
            name = reference.rpartition("/")[2]
            return tag("a", name, href=f"#{name}")
        case {"anyOf": choices}:
            return _either([_type(choice) for choice in choices])
        case {"enum": words}:
            return tag("code", " | ".join(words))
        case {"items": item}:
            return join("list of ", _type(item))
        case {"additionalProperties": value}:
            return join("map of ", _type(value))
        case {"minimum": least, "maximum": most}:
            return join(f"{schema['type']} from {least:,.0f} to {most:,.0f}")
        case {"examples": [example]}:
            return join("string like ", tag("code", example))
        case _:
            return join(schema.get("format") or schema.get("type", "data"))


def _either(choices: list[Markup]) -> Markup:
    return join(join(" or " if at else "", choice) for at, choice in enumerate(choices))
