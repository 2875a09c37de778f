"""Makes a function of meshcron raise an error whenever it handles the job `marked`.

A function has a name such as `core/due_ticks.py:next_tick` or `service/job_cache.py:JobCache.runs`. It handles the job
if one of its arguments is the job, its name, its uid or its time zone, or is a record of the job.

In a unit test or in the simulator:

    with failing("core/due_ticks.py:next_tick", uid):
        ...

In a real agent, which may also be one of a cluster:

    fault = Fault(tmp_path / "fault", "core/due_ticks.py:next_tick")
    agent.module = AGENT_MODULE
    agent.start(**fault.variables)
    agent.add(MARKED, schedule="* * * * * *")
    fault.arm(uid_in(agent.directory))
"""

from __future__ import annotations

import ast
import importlib
import inspect
import sqlite3
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from functools import cached_property
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Literal, NamedTuple

import meshcron
from meshcron.store.database import DATABASE
from tests.integration.agent.real_agent import wait_for

MARKED = "marked"
MARKED_ZONE = "Asia/Kathmandu"
"""If only the marked job has this zone, the functions that get a parsed schedule also know that they handle it."""

CAUSE = "RuntimeError: injected"
"""How meshcron describes the error."""

AGENT_MODULE = "tests.faults.agent"

SOURCE = Path(meshcron.__file__).parent
PROBE = "_injected_probe"

Area = Literal["catalog", "core", "read"]
"""Where a function was called: while an entry was applied, elsewhere in the core, or outside the core."""


class Hit(NamedTuple):
    """A function has handled the marked job."""

    function: str
    area: Area


@contextmanager
def failing(function: str, uid: int = 0) -> Iterator[set[Hit]]:
    """Let a function fail in this process. Yields the hits. Without `uid`, only the name and the zone mark the job."""
    hits: set[Hit] = set()

    def fail(hit: Hit) -> None:
        hits.add(hit)
        raise RuntimeError("injected")

    with probed(function, lambda: uid, fail):
        yield hits


class Fault:
    """An error in real agents. It shares files with them, so it outlives their restarts."""

    def __init__(self, directory: Path, functions: str, *, raises: bool = True) -> None:
        """`functions` is the name of a function, or how several names begin. Without `raises`, hits are only noted."""
        self._directory = directory
        self._functions = functions
        self._raises = raises
        directory.mkdir(exist_ok=True)

    @property
    def variables(self) -> dict[str, str]:
        """The environment of an agent that has this fault."""
        raises = "yes" if self._raises else ""
        return {"FAULT_DIRECTORY": str(self._directory), "FAULT_FUNCTIONS": self._functions, "FAULT_RAISES": raises}

    @classmethod
    def from_variables(cls, variables: Mapping[str, str]) -> Fault:
        directory = Path(variables["FAULT_DIRECTORY"])
        return cls(directory, variables["FAULT_FUNCTIONS"], raises=bool(variables["FAULT_RAISES"]))

    def arm(self, uid: int = 0) -> None:
        """From now on the function fails. Until then the job can be created and can run."""
        unfinished = self._directory / "armed.new"
        unfinished.write_text(str(uid))
        unfinished.replace(self._directory / "armed")

    def disarm(self) -> None:
        (self._directory / "armed").unlink()

    def hits(self) -> set[Hit]:
        """The hits while the fault was armed."""
        file = self._directory / "hits"
        lines = file.read_text().split("\n")[:-1] if file.exists() else []
        return {Hit(*line.split()) for line in lines}

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Give the fault to this process, which is an agent."""
        noted: set[Hit] = set()

        def on_hit(hit: Hit) -> None:
            if hit not in noted:
                noted.add(hit)
                with (self._directory / "hits").open("a") as file:
                    file.write(f"{hit.function} {hit.area}\n")
            if self._raises:
                raise RuntimeError("injected")

        with probed(self._functions, self._armed_uid, on_hit):
            yield

    def _armed_uid(self) -> int | None:
        try:
            return int((self._directory / "armed").read_text())
        except FileNotFoundError:
            return None


def uid_in(data_directory: Path) -> int:
    """The uid of the marked job, from the database of a running agent. The API does not show it."""
    with closing(sqlite3.connect(f"{(data_directory / DATABASE).as_uri()}?mode=ro", uri=True)) as database:
        query = "SELECT uid FROM jobs WHERE name = ?"
        return wait_for(lambda: database.execute(query, [MARKED]).fetchone(), "the job in the database")[0]


# Probes


@contextmanager
def probed(functions: str, marked_uid: Callable[[], int | None], on_hit: Callable[[Hit], None]) -> Iterator[None]:
    """Call `on_hit` whenever one of these functions handles the marked job, unless `marked_uid` returns None.

    `functions` has names or the beginnings of paths, separated by commas. The probe becomes the first statement of each
    function. Unlike a wrapper, it also reaches callers that have imported the function, and the traceback is real.
    """
    is_probing = False

    def probe(function: str, arguments: Mapping[str, object]) -> None:
        nonlocal is_probing
        if is_probing:  # looking at an argument has called a probed property
            return
        is_probing = True
        try:
            uid = marked_uid()
            is_hit = uid is not None and any(_is_marked(name, value, uid) for name, value in arguments.items())
        finally:
            is_probing = False
        if is_hit:
            on_hit(Hit(function, _area()))

    with ExitStack() as restore:
        for selector in functions.split(","):
            path, _, qualified_name = selector.partition(":")
            files = [file for file in sorted(SOURCE.rglob("*.py")) if _path_of(file).startswith(path)]
            count = sum(_insert_probes(file, qualified_name, probe, restore) for file in files)
            assert count, f"there is no function {selector}"
        yield


def _is_marked(name: str, value: object, uid: int) -> bool:
    if isinstance(value, str):
        return value in (MARKED, MARKED_ZONE)
    if isinstance(value, int):
        return name == "uid" and value == uid != 0
    if isinstance(value, type):
        return False
    if uid and getattr(value, "uid", None) == uid:
        return True
    job = getattr(value, "job", value)
    return getattr(job, "name", None) in (MARKED, MARKED_ZONE) or getattr(value, "timezone", None) == MARKED_ZONE


def _area() -> Area:
    modules, frame = set(), inspect.currentframe()
    while frame:
        modules.add(frame.f_globals.get("__name__"))
        frame = frame.f_back
    if "meshcron.core.catalog.catalog" in modules:
        return "catalog"
    return "core" if "meshcron.core.agent" in modules else "read"


def _path_of(file: Path) -> str:
    return file.relative_to(SOURCE).as_posix()


def _insert_probes(file: Path, only: str, probe: Callable[..., None], restore: ExitStack) -> int:
    """Replace the code of the functions of a file, or of the one named `only`. Returns how many there are."""
    module_path = _path_of(file).removesuffix(".py").removesuffix("/__init__")
    module = importlib.import_module(f"meshcron.{module_path.replace('/', '.')}")
    tree = ast.parse(file.read_text())
    for qualified_name, definition in _definitions(tree):
        call = ast.parse(f"{PROBE}('{_path_of(file)}:{qualified_name}', locals())").body[0]
        definition.body.insert(0, ast.increment_lineno(call, definition.lineno - 1))
    new_codes = {(code.co_qualname, code.co_firstlineno): code for code in _codes(compile(tree, str(file), "exec"))}

    setattr(module, PROBE, probe)
    count = 0
    for function in set(_functions(module, module)):
        old_code = function.__code__
        new_code = new_codes.get((old_code.co_qualname, old_code.co_firstlineno))
        if new_code and old_code.co_filename == str(file) and only in ("", old_code.co_qualname):
            function.__code__ = new_code
            restore.callback(setattr, function, "__code__", old_code)
            count += 1
    return count


def _definitions(scope: ast.Module | ast.ClassDef, prefix: str = "") -> Iterator[tuple[str, ast.FunctionDef]]:
    """The functions and methods of a module, with their qualified names."""
    for node in scope.body:
        if isinstance(node, ast.ClassDef):
            yield from _definitions(node, f"{prefix}{node.name}.")
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield f"{prefix}{node.name}", node


def _codes(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _codes(constant)


def _functions(scope: ModuleType | type, module: ModuleType) -> Iterator[FunctionType]:
    """The functions and methods in a module or class, without their decorators."""
    for member in list(vars(scope).values()):
        if isinstance(member, type):
            if member.__module__ == module.__name__ and member is not scope:
                yield from _functions(member, module)
        elif isinstance(member, property):
            yield member.fget
        elif isinstance(member, cached_property):
            yield member.func
        elif isinstance(function := inspect.unwrap(member), FunctionType):
            yield function
