"""Builds the wheel in a directory, and checks that it has the manual, and the package without its design pages."""

from __future__ import annotations

import subprocess
import sys
import zipfile
from pathlib import Path


def main(out: Path) -> str | None:
    """Return an error message if files are missing."""
    subprocess.run([sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--wheel-dir", out, "."], check=True)
    files = (file for file in Path("meshcron").rglob("*") if file.is_file() and file.suffix != ".md")
    ours = {str(file) for file in files if not any(part.startswith((".", "__pycache__")) for part in file.parts)}
    ours |= {f"meshcron/conf/meshcron.{kind}" for kind in ("service", "openrc", "toml")}  # rglob skips the link
    [wheel] = out.glob("meshcron-*.whl")
    data = "-".join(wheel.name.split("-")[:2]) + ".data/data/share/meshcron"
    ours |= {f"{data}/{file}" for file in Path("docs").rglob("[!.]*") if file.is_file()}
    with zipfile.ZipFile(wheel) as archive:
        missing = ours - set(archive.namelist())
    return f"the wheel lacks {sorted(missing)}" if missing else None


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
