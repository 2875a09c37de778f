"""The program `account|session SERVICE USER`, which calls PAM as cron does. It needs only the standard library."""

from __future__ import annotations

import ctypes
import os
import sys
lazy import grp
lazy import itertools
lazy import json
lazy import pwd
lazy import re
lazy from contextlib import suppress
lazy from pathlib import Path

_TTY = 3
_SILENT, _ESTABLISH_CRED, _DELETE_CRED = 0x8000, 2, 4

_OF_ONE_SESSION = r"(XDG_SESSION_\w+|XDG_RUNTIME_DIR|DBUS_SESSION_BUS_ADDRESS|KRB5CCNAME)=|\w+=/tmp/user/"
"""Variables of pam_systemd, Kerberos and pam_tmpdir. What they name ends with the session, or at the next boot."""

_NO_CONVERSATION = (ctypes.c_void_p * 2)()


def _start(service: str, user: str) -> tuple[ctypes.CDLL, ctypes.c_void_p]:
    pam, handle = ctypes.CDLL("libpam.so.0", ctypes.RTLD_GLOBAL), ctypes.c_void_p()
    if pam.pam_start(service.encode(), os.fsencode(user), _NO_CONVERSATION, ctypes.byref(handle)):
        sys.exit(1)
    pam.pam_set_item(handle, _TTY, b"cron")
    return pam, handle


def account(service: str, user: str) -> str:
    """The number that the account check returns."""
    pam, handle = _start(service, user)
    result = pam.pam_acct_mgmt(handle, _SILENT)
    pam.pam_end(handle, result)
    return str(result)


def _pam_variables(service: str, user: str) -> list[str]:
    """Open and close a session, which also sets the umask.

    Errors do not matter: without root some modules fail, but pam_env and pam_umask still run.
    """
    pam, handle = _start(service, user)
    pam.pam_setcred(handle, _ESTABLISH_CRED | _SILENT)
    pam.pam_open_session(handle, _SILENT)
    pam.pam_getenvlist.restype = ctypes.POINTER(ctypes.c_char_p)
    found = [entry.decode(errors="replace") for entry in itertools.takewhile(bool, pam.pam_getenvlist(handle))]
    pam.pam_setcred(handle, _DELETE_CRED | _SILENT)
    pam.pam_close_session(handle, _SILENT)
    pam.pam_end(handle, 0)
    return [entry for entry in found if not re.match(_OF_ONE_SESSION, entry)]


def _text(*patterns: str) -> str:
    """The content of the readable files that match."""
    files = (file for pattern in patterns for file in Path("/").glob(pattern[1:]) if os.access(file, os.R_OK))
    return "\n".join(file.read_text(errors="replace") for file in files if file.is_file())


def _limits(user: str) -> list[str]:
    """The resources that limits.conf sets for a user. Debian's own entries for core dumps do not count."""
    domains = {user} if user == "root" else {user, "*"}
    with suppress(KeyError):
        domains.update(f"@{grp.getgrgid(gid).gr_name}" for gid in os.getgrouplist(user, pwd.getpwnam(user).pw_gid))
    text = _text("/etc/security/limits.conf", "/etc/security/limits.d/*.conf")
    entries = re.findall(r"(?m)^[ \t]*(\S+)\s+(?:soft|hard|-)\s+(\w+)", text)
    return sorted({item for domain, item in entries if domain in domains} - {"core"})


def session(service: str, user: str) -> str:
    """The user's entry in `sessions` of `POST /v1/import`, as JSON."""
    os.umask(0o022)  # cron inherits it from systemd or init
    env = dict(entry.partition("=")[::2] for entry in _pam_variables(service, user)) if service else {}
    options = _text(
        "/lib/systemd/system/cron*.service",
        "/etc/systemd/system/cron*.d/*",
        "/etc/default/cron",
        "/etc/sysconfig/crond",
    )
    if service and not re.search(r"(?m)^(ExecStart|EXTRA_OPTS|CRONDARGS)=.*[\s=\"']-[a-z]*P", options):  # Ubuntu has -P
        env["PATH"] = "/usr/bin:/bin:/usr/sbin:/sbin" if service == "crond" else "/usr/bin:/bin"
    if service == "crond":  # cronie passes on the locale that it has from systemd
        env.update(re.findall(r"(?m)^(LANG\w*|LC_\w+)=[\"']?([^\"'\s]+)", _text("/etc/locale.conf")))
    return json.dumps({user: {"umask": f"{os.umask(0):03o}", "env": env, "limits": _limits(user) if service else []}})


if __name__ == "__main__":
    sys.stdout.write(f"\n{(account if sys.argv[1] == 'account' else session)(*sys.argv[2:])}\n")
