"""Hands mail to the machine's `sendmail` program, as cron does. Every function here blocks."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from email.message import EmailMessage

from meshcron.runtime.notify import Undelivered
from meshcron.runtime.notify.redaction import RESPONSE_BYTES, quoted

DIRECTORIES = ("/usr/sbin", "/usr/lib")
"""Where the program usually is. A user's PATH often lacks these."""

SECONDS_MAX = 300.0
"""Programs without a queue, such as msmtp, wait for the relay's reply."""

PERMANENT = frozenset({os.EX_DATAERR, os.EX_NOUSER})
"""The exit codes for a refused mail or recipient (sysexits.h)."""


def find() -> str | None:
    """The path of the program."""
    return shutil.which("sendmail", path=os.pathsep.join([*os.get_exec_path(), *DIRECTORIES]))


def hand_over(program: str, mail: EmailMessage, recipients: Sequence[str], sender: str) -> None:
    """Send a mail. Without `sender`, the program chooses the envelope's sender. Raises Undelivered."""
    command = [program, "-i", *(["-f", sender] if sender else []), "--", *recipients]
    try:
        with tempfile.TemporaryFile() as output:  # not a pipe, which a delivery in the background would keep open
            code = subprocess.run(
                command, input=mail.as_bytes(), stdout=output, stderr=output, timeout=SECONDS_MAX, check=False
            ).returncode
            output.seek(0)
            error = quoted(output.read(RESPONSE_BYTES).decode("utf-8", "replace"), ())
    except subprocess.TimeoutExpired:
        raise Undelivered(f"{program} did not finish within {SECONDS_MAX:g} s") from None
    except OSError as failure:
        raise Undelivered(f"{program} cannot be run: {failure.strerror}") from None
    if code:
        raise Undelivered(f"{program} exited with code {code}: {error}".rstrip(": "), is_refused=code in PERMANENT)
