"""An agent whose connections treat three members as a crowd: `python -m tests.integration.mesh.small_crowd up ...`."""

from __future__ import annotations

from meshcron.runtime.peers import mesh
from tests.short_timers import main, override

CROWD_MEMBERS = 2

if __name__ == "__main__":
    override(mesh, "CROWD_MEMBERS", CROWD_MEMBERS)
    main()
