"""`@operation` sets the role of a method, and undeclared methods fail closed."""

from __future__ import annotations

from typing import ClassVar, TypedDict

import pytest

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import LOCATION, Parameter
from meshcron.api.base.router import Route, Router
from meshcron.api.openapi import document


class ThingJson(TypedDict):
    size: int


class Things(Handler):
    @operation(Section.JOBS, "viewer", "List things", Parameter("size", int))
    def get(self) -> Listing[ThingJson]:
        return Listing([[{"size": 1}]])

    @operation(Section.JOBS, "admin", "Add a thing", LOCATION, optional_body=ThingJson, statuses=(201, 204))
    async def post(self) -> ThingJson | None:
        return None

    def delete(self) -> None:
        raise AssertionError("has no role")


def test_only_handler_methods_with_the_operation_decorator_have_a_required_role() -> None:
    assert [Things.need(method) for method in ("GET", "HEAD", "POST", "DELETE")] == ["viewer", "viewer", "admin", None]


def test_overriding_a_handler_method_without_the_operation_decorator_drops_its_role() -> None:
    class One(Things):
        def get(self) -> None: ...

    class Both(One):
        def post(self) -> None: ...

    assert (One.NEEDS, Both.NEEDS) == ({"POST": "admin"}, {})


def test_a_handler_class_cannot_set_its_table_of_required_roles_by_hand() -> None:
    """The table `NEEDS` is derived from the `@operation` decorators of the methods."""
    with pytest.raises(TypeError, match="must not set NEEDS"):

        class Twice(Things):
            NEEDS: ClassVar = {"POST": "open"}


def test_openapi_document_follows_the_operation_declarations() -> None:
    described = document(Router([Route("/v1/things", Things)]), "0")
    methods, thing = described["paths"]["/v1/things"], {"$ref": "#/components/schemas/Thing"}
    assert list(methods) == ["get", "post"]
    listing, adding = methods.values()
    size, consistent = listing["parameters"]
    assert size == {"name": "size", "in": "query", "required": False, "schema": {"type": "integer"}}
    assert (consistent["name"], consistent["in"]) == ("X-Meshcron-Consistent", "header")
    assert "X-Meshcron-Stale" in listing["responses"]["200"]["headers"]
    assert listing["responses"]["200"]["content"] == {"application/json": {"schema": {"type": "array", "items": thing}}}
    assert adding["requestBody"] == {"required": False, "content": {"application/json": {"schema": thing}}}
    assert adding["responses"]["201"]["content"] == {"application/json": {"schema": thing}}
    assert adding["responses"]["204"].keys() == {"description", "headers"}
    assert list(adding["responses"]["204"]["headers"]) == ["Location"]
    assert described["components"]["schemas"]["Thing"]["title"] == "Thing"
