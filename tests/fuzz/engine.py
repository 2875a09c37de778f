"""Runs one target under atheris. Only this module needs atheris.

    python -m tests.fuzz.engine TARGET SECONDS DIRECTORY

A fault does not end the run. DIRECTORY/faults gets the shortest input of each fault, and its traceback.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import resource
import signal
import sys
import traceback
from pathlib import Path
from types import FunctionType, ModuleType

import atheris
import structlog

from tests.fuzz.all_targets import TARGETS
from tests.fuzz.boundaries import boundary_seeds
from tests.fuzz.mutations import Mutator
from tests.fuzz.target import Target

INPUT_BYTES_MAX = 10_000

CPU_SECONDS_MAX = 2
GROWTH_KIB_MAX = 200 * 1024
"""An input that costs more time or memory than this is a fault."""

WORD_CHARS_MAX = 17
"""A longer string in the code is a message rather than a word of the parsed language."""


class TooSlow(BaseException):
    """It is no Exception, so that the product does not catch it."""


class Runner:
    """Runs the inputs of a target, and records its faults."""

    def __init__(self, target: Target, faults: Path) -> None:
        self._target = target
        self._faults = faults
        signal.signal(signal.SIGPROF, _interrupt)

    def run(self, data: bytes) -> None:
        try:
            self._check_within_limits(data)
        except (Exception, TooSlow) as error:  # noqa: BLE001 - any exception is a fault
            self._record(data, error)

    def _check_within_limits(self, data: bytes) -> None:
        peak_before_kib = _peak_memory_kib()
        signal.setitimer(signal.ITIMER_PROF, CPU_SECONDS_MAX)
        try:
            self._target.check(data)
        finally:
            signal.setitimer(signal.ITIMER_PROF, 0)
        assert _peak_memory_kib() - peak_before_kib <= GROWTH_KIB_MAX, "the input needs too much memory"

    def _record(self, data: bytes, error: BaseException) -> None:
        name = _fault_name(error)
        input_file = self._faults / f"{name}.input"
        if input_file.exists() and input_file.stat().st_size <= len(data):
            return
        input_file.write_bytes(data)
        report = f"input: {data[:500]!r}\n" + "".join(traceback.format_exception(error, limit=-8))
        (self._faults / f"{name}.txt").write_text(report, errors="backslashreplace")


def _interrupt(*_: object) -> None:
    raise TooSlow(f"the input took more than {CPU_SECONDS_MAX} s of CPU time")


def _peak_memory_kib() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def _fault_name(error: BaseException) -> str:
    """The error's type and its last line in the product or the target. Inputs with the same name are one fault."""
    frames = traceback.extract_tb(error.__traceback__)
    own_frames = [frame for frame in frames if "site-packages" not in frame.filename and _is_own(frame.filename)]
    frame = (own_frames or frames)[-1]
    return f"{type(error).__name__}-{Path(frame.filename).stem}-{frame.lineno}"


def _is_own(file: str) -> bool:
    return file != __file__ and Path(file).is_relative_to(Path(__file__).parents[2])


def _functions(namespace: ModuleType | type, module: ModuleType) -> set[FunctionType]:
    """The functions, methods and properties that a module defines in this namespace."""
    functions = set()
    for member in vars(namespace).values():
        if inspect.isclass(member):
            if member.__module__ == module.__name__ and member is not namespace:
                functions |= _functions(member, module)
            continue
        function = inspect.unwrap(member.fget if isinstance(member, property) else member)
        if isinstance(function, FunctionType) and function.__code__.co_filename == module.__file__:
            functions.add(function)
    return functions


def _words(module: ModuleType) -> set[str]:
    """The short strings in a module's code, which include the keywords of what it parses."""
    nodes = ast.walk(ast.parse(inspect.getsource(module)))
    constants = [node.value for node in nodes if isinstance(node, ast.Constant)]
    return {constant for constant in constants if isinstance(constant, str) and 0 < len(constant) <= WORD_CHARS_MAX}


def _mutate_bytes(data: bytes, size_max: int) -> bytes:
    return atheris.Mutate(data, size_max)  # atheris.Fuzz replaces this function, so it is looked up at each call


def fuzz(target: Target, seconds: int, directory: Path) -> None:
    """Run the seeds, and then their mutations. libFuzzer ends the process."""
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())
    words: set[str] = set()
    for name in target.modules:
        module = importlib.import_module(f"meshcron.{name}")
        words |= _words(module)
        for function in _functions(module, module):
            atheris.instrument_func(function)

    corpus, faults = directory / "corpus", directory / "faults"
    corpus.mkdir(parents=True, exist_ok=True)
    faults.mkdir(exist_ok=True)
    for number, seed in enumerate(target.seeds + boundary_seeds(target)):
        (corpus / f"seed-{number}").write_bytes(seed)

    options = [
        f"-max_total_time={seconds}",
        f"-max_len={INPUT_BYTES_MAX}",
        "-len_control=0",  # long inputs from the start
        "-keep_seed=1",  # a boundary value adds no coverage, but should be mutated too
        "-timeout=120",  # for a loop in C, which no signal handler of Python interrupts
        "-print_final_stats=1",
        f"-artifact_prefix={faults}/",
    ]
    mutator = Mutator(target, words, _mutate_bytes)
    atheris.Setup([sys.argv[0], str(corpus), *options], Runner(target, faults).run, custom_mutator=mutator.mutate)
    atheris.Fuzz()


if __name__ == "__main__":
    fuzz(TARGETS[sys.argv[1]], int(sys.argv[2]), Path(sys.argv[3]))
