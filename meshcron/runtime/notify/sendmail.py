"""Submits mail to the machine's `sendmail` program, as cron does. All functions in this module block."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from email.message import EmailMessage

from meshcron.runtime.notify import Undelivered, is_permanent_smtp
from meshcron.runtime.notify.redaction import RESPONSE_BYTES, quoted

DIRECTORIES = ("/usr/sbin", "/usr/lib")
"""The usual locations of sendmail, which a user's PATH often lacks."""

SECONDS_MAX = 300.0
"""The timeout for sendmail. It is long because programs without a queue, such as msmtp, wait for the relay's reply."""

PERMANENT = frozenset({os.EX_DATAERR, os.EX_NOUSER})
"""The exit codes for a permanently rejected mail or recipient (sysexits.h)."""

LOGIN_REPLIES = range(530, 540)
"""The SMTP replies for a missing or failed login (RFC 4954). A shorter mail would only fail to log in again."""

_RELAY_REPLY = re.compile(r"^[^:\n]+: (?:[^:\d\n]+: )?(?P<code>\d{3})(?:[ -]|$)", re.MULTILINE)
"""Matches `sendmail: 550 ...` of ssmtp, and `sendmail: server message: 550 ...` of msmtp in any language."""


def find() -> str | None:
    """Return the path of the sendmail program, or None if it is not installed."""
    return shutil.which("sendmail", path=os.pathsep.join([*os.get_exec_path(), *DIRECTORIES]))


def hand_over(program: str, mail: EmailMessage, recipients: Sequence[str], sender: str) -> None:
    """Send a mail through sendmail. If `sender` is empty, sendmail chooses the envelope sender. Raises Undelivered."""
    command = [program, "-i", *(["-f", sender] if sender else []), "--", *recipients]
    try:
        with tempfile.TemporaryFile() as output:  # not a pipe, which a background delivery would keep open
            code = subprocess.run(
                command, input=mail.as_bytes(), stdout=output, stderr=output, timeout=SECONDS_MAX, check=False
            ).returncode
            output.seek(0)
            printed = output.read(RESPONSE_BYTES).decode("utf-8", "replace")
    except subprocess.TimeoutExpired:
        raise Undelivered(f"{program} did not finish within {SECONDS_MAX:g} s") from None
    except OSError as failure:
        raise Undelivered(f"{program} cannot be run: {failure.strerror}") from None
    if code:
        error = f"{program} exited with code {code}: {quoted(printed, ())}".rstrip(": ")
        raise Undelivered(error, is_refused=code in PERMANENT, may_be_refused=_quotes_rejection(printed))


def _quotes_rejection(printed: str) -> bool:
    """Whether sendmail's output says that the relay has rejected the mail.

    The exit code does not show this: msmtp and ssmtp use the same one for a temporary error.
    """
    reply = _RELAY_REPLY.search(printed)
    if reply is None:
        return False
    code = int(reply["code"])
    return is_permanent_smtp(code) and code not in LOGIN_REPLIES
