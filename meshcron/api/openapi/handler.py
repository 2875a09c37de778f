"""Serves the OpenAPI document. The other modules of this package load at the first request."""

from __future__ import annotations

from typing import ClassVar

from meshcron.api.base.handler import Handler


class OpenApiHandler(Handler):
    """`GET /v1/openapi.json`: the description of this agent's API."""

    NEEDS: ClassVar = {"GET": "local"}
    LOCAL: ClassVar = True

    def get(self) -> None:
        from meshcron.api.openapi.document import document  # noqa: PLC0415 - only an agent that is asked pays for it

        described = document(self.settings["router"], self.context.service.agent().version)
        prefix = self.context.settings.prefix
        self.show(described | {"servers": [{"url": prefix}]} if prefix else described)
