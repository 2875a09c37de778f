"""A substitute for `python:3.15-slim-trixie`, from which conf/Dockerfile builds without a network."""

import re
import shutil
import subprocess

from tests.systemd import layers

SUITE = "trixie"

LOCAL_REPOSITORY = """
    mkdir -p /debs/partial && cd /debs
    apt-get -qq --download-only --no-install-recommends -o Dir::Cache::archives=/debs install "$@"
    for file in *.deb; do
        dpkg-deb --field "$file" && echo "Filename: $file" && echo "Size: $(stat -c %s "$file")"
        echo "SHA256: $(sha256sum <"$file" | cut -d' ' -f1)" && echo
    done >Packages
    rm -rf /etc/apt/sources.list.d/* /var/lib/apt/lists/* /var/cache/apt/*.bin /usr/share/{doc,locale}/*
    echo 'deb [trusted=yes] file:/debs ./' >/etc/apt/sources.list
    printf '[global]\\nno-index = true\\nfind-links = /wheels\\n' >/etc/pip.conf
"""


def layer():
    """A layer with /base.tar for `ENGINE import`. The image has the packages and wheels that the Dockerfile needs."""
    dockerfile = (layers.CHECKOUT / "conf/Dockerfile").read_text()
    packages = " ".join(re.findall(r"--no-install-recommends ([\w .-]+)", dockerfile)).split()

    def build(root):
        base = root / "base"
        mmdebstrap = ["mmdebstrap", "--quiet", "--mode=root", "--variant=apt", "--skip=cleanup/apt/lists", SUITE, base]
        subprocess.run(["unshare", "--mount", *mmdebstrap], check=True)
        subprocess.run(["chroot", base, "bash", "-ec", LOCAL_REPOSITORY, "-", *packages], check=True)
        layers.conda(root / "python", "--relocate-prefix", "/usr/local", "--no-pyc", f"python={layers.PYTHON}")
        shutil.rmtree(base / "usr/local")
        (root / "python").rename(base / "usr/local")
        layers.download_wheels(base / "wheels", layers.PYTHON, layers.requirements())
        subprocess.run(["tar", "-cf", root / "base.tar", "--exclude=./dev/*", "-C", base, "."], check=True)
        shutil.rmtree(base)

    inputs = (SUITE, layers.PYTHON, packages, layers.requirements(), layers.CONSTRAINTS.read_text())
    return layers.cached("base-image", inputs, build)
