"""A stand-in for `docker ps` and `docker container inspect`, and their Podman equivalents. It rejects other calls.

For `exec` and `system dial-stdio` it runs the shell scripts that a test has written to PROGRAM.exec and PROGRAM.api.
The tests in `systemd/` use the real engines.
"""

import json
from datetime import UTC, datetime, timedelta

SCRIPT = """#!/bin/sh
if [ -e "$0.error" ]; then /bin/cat "$0.error" >&2; exit 1; fi
case "$*" in
    "ps --quiet --no-trunc") /bin/cat "$0.ids" ;;
    "container inspect "?*) /bin/cat "$0.json" ;;
    "exec "?*) . "$0.exec" ;;
    "system dial-stdio") . "$0.api" ;;
    *) echo "unknown command: $*" >&2; exit 125 ;;
esac
"""


def compose_labels(project, service, *, one_off=False):
    """The labels of a container that `docker compose up` has started, or with `one_off`, `docker compose run`."""
    labels = {"project": project, "service": service, "oneoff": str(one_off)}
    return {f"com.docker.compose.{key}": value for key, value in labels.items()}


def health(status, age_seconds=0, key="Health"):
    """The `details` of a container with a health check."""
    started = datetime.now(UTC) - timedelta(seconds=age_seconds)
    return {"state": {"StartedAt": f"{started:%Y-%m-%dT%H:%M:%S.%f}123Z", key: {"Status": status, "Log": None}}}


def fake_engine(program, containers, error="", details=None):
    """Write the program. `containers` has the labels by name. With `error`, each call fails with that message.

    `details` has, by name, a container's `image`, `env`, the sources of its `mounts`, and more keys of its `state`.
    """
    prefix = "/" if program.name == "docker" else ""
    inspected = [
        {
            "Id": name.encode().hex(),
            "Name": prefix + name,
            "State": {"Status": "running", "Pid": 100},
            "Config": {"Labels": labels},
        }
        for name, labels in containers.items()
    ]
    for name, one in zip(containers, inspected, strict=True):
        more = (details or {}).get(name, {})
        one["Config"] |= {"Image": more.get("image", "debian"), "Env": more.get("env")}
        one["State"] |= more.get("state", {})
        one["Mounts"] = [{"Source": source} for source in more.get("mounts", ())]
    program.with_suffix(".ids").write_text("".join(f"{one['Id']}\n" for one in inspected))
    program.with_suffix(".json").write_text(json.dumps(inspected))
    if error:
        program.with_suffix(".error").write_text(error)
    program.write_text(SCRIPT)
    program.chmod(0o755)
