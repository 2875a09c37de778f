"""A user for tests that need someone other than the user who runs them."""

from __future__ import annotations

import os
import pwd

OTHER_USER = "daemon" if pwd.getpwnam("nobody").pw_uid == os.geteuid() else "nobody"
"""An unprivileged user that exists on this machine, and is not the current one."""
