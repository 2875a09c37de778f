"""Submits mail to the machine's `sendmail` program, as cron does. All functions in this module block."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from email.message import EmailMessage

from meshcron.runtime.notify import Undelivered, smtp_failure
from meshcron.runtime.notify.redaction import RESPONSE_BYTES, quoted
from meshcron.runtime.notify.smtp import Refusals

DIRECTORIES = ("/usr/sbin", "/usr/lib")
"""The usual locations of sendmail, which a user's PATH often lacks."""

SECONDS_MAX = 300.0
"""The timeout for sendmail. It is long because programs without a queue, such as msmtp, wait for the relay's reply."""

PERMANENT = frozenset({os.EX_DATAERR, os.EX_NOUSER})
"""The exit codes for a permanently rejected mail or recipient (sysexits.h)."""

_RELAY_REPLY = re.compile(r"^[^:\n]+: (?:[^:\d\n]+(?:: | \())?(?P<code>\d{3})(?:[ -]|$)", re.MULTILINE)
"""Matches `sendmail: 550 ...` and `sendmail: Authorization failed (535 ...` of ssmtp, and `sendmail: server message:
550 ...` of msmtp in any language. Their exit codes do not tell a rejection from a temporary error."""

_SSMTP_REFUSAL = re.compile(r"RCPT TO:<[^<>]*> \((?P<code>[45]\d\d)[ -]?(?P<text>.*)\)")
"""Matches ssmtp's error for a refused recipient."""

_MSMTP_REFUSAL = re.compile(r"(?m)^(?P<cause>.*)\n[^:\n]+: [^:\d\n]+: (?P<code>[45]\d\d)[ -]?(?P<text>.*)")
"""Matches msmtp's line about the cause and the server's message after it, in any language."""

LOCAL_ERROR = 451
"""The SMTP reply that stands for a temporary failure of sendmail itself."""


class RecipientRefused(Undelivered):
    """The relay has refused a recipient. msmtp and ssmtp then send the mail to nobody."""

    def __init__(self, error: str, reply: tuple[int, bytes]) -> None:
        super().__init__(error)
        self.reply = reply


def find() -> str | None:
    """Return the path of the sendmail program, or None if it is not installed."""
    return shutil.which("sendmail", path=os.pathsep.join([*os.get_exec_path(), *DIRECTORIES]))


def hand_over(program: str, mail: EmailMessage, recipients: Sequence[str], sender: str) -> Refusals:
    """Send a mail through sendmail, and return the recipients that did not get it.

    Raises Undelivered if it failed for another reason. If `sender` is empty, sendmail chooses the envelope sender.
    """
    try:
        _submit(program, mail, recipients, sender)
        return {}
    except RecipientRefused as error:
        # The error may name an alias's target instead of a recipient, so only separate mails show who is refused.
        failures = _submit_separately(program, mail, recipients, sender) if recipients[1:] else {recipients[0]: error}
    other_failures = [failure for failure in failures.values() if not isinstance(failure, RecipientRefused)]
    if other_failures and len(failures) == len(recipients):
        raise other_failures[0]
    return {recipient: _reply_of(failure) for recipient, failure in failures.items()}


def _submit_separately(
    program: str, mail: EmailMessage, recipients: Sequence[str], sender: str
) -> dict[str, Undelivered]:
    """Run sendmail once for each recipient, and return the failures."""
    failures = {}
    for recipient in recipients:
        try:
            _submit(program, mail, [recipient], sender)
        except Undelivered as failure:
            failures[recipient] = failure
    return failures


def _reply_of(failure: Undelivered) -> tuple[int, bytes]:
    return failure.reply if isinstance(failure, RecipientRefused) else (LOCAL_ERROR, str(failure).encode())


def _submit(program: str, mail: EmailMessage, recipients: Sequence[str], sender: str) -> None:
    """Run sendmail once. Raises Undelivered."""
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
    if not code:
        return
    error = f"{program} exited with code {code}: {quoted(printed, ())}".rstrip(": ")
    if reply := _reply_to_recipient(printed, recipients):
        raise RecipientRefused(error, reply)
    if code in PERMANENT:
        raise Undelivered(error, is_refused=True)
    relay_reply = _RELAY_REPLY.search(printed)
    raise smtp_failure(error, int(relay_reply["code"]) if relay_reply else LOCAL_ERROR)


def _reply_to_recipient(printed: str, recipients: Sequence[str]) -> tuple[int, bytes] | None:
    """The reply with which the relay has refused an address, if the output of ssmtp or msmtp quotes one."""
    if refusal := _SSMTP_REFUSAL.search(printed):
        return int(refusal["code"]), refusal["text"].encode()
    refusal = _MSMTP_REFUSAL.search(printed)
    if refusal and any("@" in word or word in recipients for word in refusal["cause"].split()):
        return int(refusal["code"]), refusal["text"].encode()
    return None
