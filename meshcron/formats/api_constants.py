"""Header names and values of the REST API that both the server and its clients use."""

from __future__ import annotations

OVER = "X-Meshcron-Over"
"""The response header that says whether a run or its output has ended and has been sent completely."""

OFFSET = "X-Meshcron-Offset"
"""The response header with the offset of the next chunk of output."""

UNIX_USER = "X-Meshcron-Unix-User"
"""The request header in which the command line reports its user for the audit log, percent-encoded. Not verified."""

UNTRIGGERED = "untriggered"
"""The status filter that selects jobs that have never run."""

MANUALLY = "@manually"
"""The schedule of a job that runs only manually or after its parents."""

MEMBER_STATUS = {1: "alive", 2: "leaving", 3: "left", 4: "failed"}
"""The names of Serf's member status numbers."""

RECEIVER_KINDS = ("mail", "webhook", "ping", "apprise")

NO_RECEIVERS = "none"
"""The reserved receiver name that stands for an empty list of receivers."""
