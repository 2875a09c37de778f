"""The pinned versions, the installed manual, and the licence notices of the Debian package and the image."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
import tomllib
import venv
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from meshcron.cli.base import manual
from meshcron.systemd import EXIT_CONFIGURATION

ROOT = Path(__file__).parents[2]
DATA_FILES = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]["data-files"]


def pins_of(files):
    """The pinned version of each package, from the files in conf/ that match a pattern."""
    lines = [line for file in (ROOT / "conf").glob(files) for line in file.read_text().splitlines()]
    return dict(line.split()[0].split("==") for line in lines if not line.startswith("#"))


def dependencies_of(name, version):
    """What a package needs here. Empty unless that version is installed, because another may need other packages."""
    installed = [one for one in metadata.distributions(name=name) if one.version == version]
    needed = [Requirement(text) for one in installed for text in one.requires or ()]
    return [one for one in needed if not one.marker or one.marker.evaluate({"extra": ""})]


@pytest.mark.parametrize(("extra", "files"), [("notify", "constraints.txt"), ("test", "constraints*.txt")])
def test_each_direct_and_indirect_dependency_is_pinned_within_its_range(extra, files):
    pyproject = tomllib.loads((ROOT / "pyproject.toml").read_text())
    direct = pyproject["project"]["dependencies"] + pyproject["project"]["optional-dependencies"][extra]
    if extra == "test":
        direct += pyproject["build-system"]["requires"]
    pins = pins_of(files)
    indirect = [one for name, version in pins.items() for one in dependencies_of(name, version)]
    unpinned = [
        str(wanted)
        for wanted in [*map(Requirement, direct), *indirect]
        if not (version := pins.get(canonicalize_name(wanted.name))) or version not in wanted.specifier
    ]
    assert unpinned == [], "run scripts/constraints"


@pytest.mark.parametrize("has_own", [False, True], ids=["slim image", "image with Debian's Python"])
def test_the_image_has_a_python_in_usr_bin(tmp_path: Path, has_own: bool) -> None:
    """This test runs one step of the Dockerfile in a directory. tests/systemd/test_container.py builds the image."""
    [step] = re.findall(r"(?m)^RUN (.*/usr/bin/python3.*)", (ROOT / "conf/Dockerfile").read_text())
    for directory in ("usr/local/bin", "usr/bin"):
        (tmp_path / directory).mkdir(parents=True)
    (tmp_path / "usr/local/bin/python3").write_text("the image's")
    if has_own:
        (tmp_path / "usr/bin/python3").write_text("Debian's")
    subprocess.run(["sh", "-c", step.replace(" /usr/", ' "$PWD"/usr/')], cwd=tmp_path, check=True)
    assert (tmp_path / "usr/bin/python3").read_text() == ("Debian's" if has_own else "the image's")


@pytest.mark.parametrize("installer", ["scripts/install", "scripts/embed", "conf/Dockerfile"])
def test_each_installer_uses_the_pinned_versions(installer: str) -> None:
    """This test only reads the installers' text. The tests in tests/systemd run them."""
    tokens = (ROOT / installer).read_text().replace('"', "").split()
    assert tokens[tokens.index("--constraint") + 1].endswith("/conf/constraints.txt")


@pytest.mark.parametrize(
    ("file", "pattern"),
    [
        ("scripts/python", r"^minor=(\d+)"),
        ("scripts/embed", r"^minor=3\.(\d+)"),
        ("conf/Dockerfile", r"BASE=python:3\.(\d+)"),
        ("meshcron/__init__.py", r"version_info < \(3, (\d+)"),
    ],
)
def test_each_installer_has_the_required_python(file: str, pattern: str) -> None:
    required = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["requires-python"]
    assert [f">=3.{minor}" for minor in re.findall(pattern, (ROOT / file).read_text(), re.MULTILINE)] == [required]


@pytest.mark.parametrize("file", ["setup.py", "meshcron/__init__.py", "meshcron/version.py"])
def test_the_files_that_run_before_a_refusal_of_an_old_python_have_no_new_syntax(file: str) -> None:
    """pip asks for the version before it checks `requires-python`, and so does scripts/upgrade-rolling."""
    ast.parse((ROOT / file).read_text(), feature_version=(3, 9))


def test_the_program_refuses_an_old_python_with_an_exit_code_that_ends_restarts() -> None:
    command = [sys.executable, "-c", "import sys; sys.version_info = (3, 14, 8); import meshcron.cli"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr.partition(",")[0]) == (
        EXIT_CONFIGURATION,
        "meshcron needs Python 3.15 or newer",
    )


def test_the_wheel_has_every_file_of_the_manual_at_the_place_that_links_expect() -> None:
    installed = {
        Path(directory, file.name): file.relative_to(ROOT)
        for directory, patterns in DATA_FILES.items()
        for pattern in patterns
        for file in ROOT.glob(pattern)
    }
    assert {file.relative_to(ROOT) for file in ROOT.glob("docs/**/[!.]*") if file.is_file()} <= {*installed.values()}
    assert list(installed) == ["share/meshcron" / source for source in installed.values()]


@pytest.mark.parametrize(
    ("installer", "copying"),
    [
        ("scripts/install", r"^cp -R .*"),
        ("scripts/upgrade-rolling", r"tar -czf .*\n.*"),
        ("conf/Dockerfile", r"^COPY .* /src/.*"),
        (".dockerignore", r"^!.*"),
    ],
)
def test_each_installer_that_builds_from_a_copy_copies_all_data_files(installer: str, copying: str) -> None:
    """If the directory docs were missing, the build would succeed without the manual."""
    lines = re.findall(copying, (ROOT / installer).read_text(), re.MULTILINE)
    needed = {pattern.partition("/")[0] for patterns in DATA_FILES.values() for pattern in patterns}
    assert needed - set(re.findall(r"[\w.]+", " ".join(lines))) == set()


@pytest.mark.parametrize(
    "package",
    ["lib/python3.15/site-packages/meshcron", "python/lib/python3.15/site-packages/meshcron"],
    ids=["virtual environment", "bundle"],
)
def test_an_installed_program_finds_its_manual_unless_it_was_deleted(tmp_path: Path, package: str) -> None:
    assert manual.index(tmp_path / package) is None
    index = tmp_path / "share/meshcron/docs/README.md"
    index.parent.mkdir(parents=True)
    index.touch()
    assert manual.index(tmp_path / package) == index


def notices(directory: Path, files: dict[str, str]) -> subprocess.CompletedProcess[str]:
    """Run scripts/licences on an environment with one package, which has these files in its metadata."""
    venv.create(directory, symlinks=True)
    [packages] = directory.glob("lib/*/site-packages")
    files = files | {"METADATA": "Name: sample\nVersion: 1.0\nLicense-Expression: MIT\n"}
    files["RECORD"] = "".join(f"sample-1.0.dist-info/{name},,\n" for name in files)
    for name, text in files.items():
        file = packages / "sample-1.0.dist-info" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    return subprocess.run([ROOT / "scripts/licences", directory], capture_output=True, text=True, check=False)


def test_the_licence_notices_include_every_licence_file_of_a_package(tmp_path: Path) -> None:
    """A third-party Python package may ship several licence files: its own, and those of the native libraries that it
    bundles. scripts/licences prints all of them."""
    done = notices(tmp_path, {"licenses/COPYING": "own terms", "licenses/native/libfoo.txt": "other terms"})
    texts = "\n--- licenses/COPYING\n\nown terms\n\n--- native/libfoo.txt\n\nother terms\n"
    assert (done.returncode, done.stdout.partition("=\n")[2]) == (0, f"sample 1.0\nLicense-Expression: MIT\n{texts}")


def test_a_package_without_a_licence_file_stops_the_build(tmp_path: Path) -> None:
    """scripts/licences fails with an error that names the package."""
    done = notices(tmp_path, {})
    assert (done.returncode, done.stderr.partition(".")[0]) == (1, "sample has no licence file")


def test_the_bundle_reports_the_ca_file_that_it_trusts() -> None:
    """The sender of HTTP jobs is replaced when the reported file changes, so that a removed CA is not trusted."""
    program = """
import ssl, sys
exec(sys.stdin.read(), vars(ssl))
ssl._system_certificates = lambda: "/system/cas.pem"
print(ssl.get_default_verify_paths().cafile)
"""
    addition = (ROOT / "conf/bundle/ssl-addition.txt").read_text()
    for variables, expected in (({}, "/system/cas.pem"), ({"SSL_CERT_FILE": __file__}, __file__)):
        reported = subprocess.check_output(
            [sys.executable, "-I", "-c", program], input=addition, env=variables, text=True
        )
        assert reported == f"{expected}\n"
