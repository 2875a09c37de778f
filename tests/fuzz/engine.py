"""Fuzzes one target. Hypothesis generates material, which mutations put into the seeds and into earlier inputs.

    python -m tests.fuzz.engine TARGET SECONDS DIRECTORY

An input that reaches a new line or branch is kept for further mutations. A fault does not end the run. DIRECTORY gets:

    faults/        the shortest input of each fault, and its traceback
    last.input     the input that ran last, for a crash of the interpreter
    missed.txt     the lines of the target's modules that no input reached
    summary.json   the numbers of inputs and lines
"""

from __future__ import annotations

import ast
import faulthandler
import importlib
import inspect
import math
import os
import resource
import signal
import sys
import time
import traceback
from pathlib import Path
from random import Random
from types import ModuleType
from typing import BinaryIO

import hypothesis
import msgspec
import structlog
from hypothesis import strategies as st

from tests.fuzz.all_targets import TARGETS
from tests.fuzz.boundaries import boundary_seeds
from tests.fuzz.mutations import MATERIALS, Material, Mutator
from tests.fuzz.reach import Reach
from tests.fuzz.target import Target

INPUT_BYTES_MAX = 10_000

PARENT_BYTES_MAX = 2500
"""A longer input is not mutated further, because it is slow."""

CHAINS_PER_MATERIAL = 40
"""Hypothesis needs milliseconds for an example, and most targets need far less for an input."""

CHAIN_LENGTH_MAX = 8

CPU_SECONDS_MAX = 2
GROWTH_KIB_MAX = 200 * 1024
"""An input that costs more time or memory than this is a fault."""

OVERTIME_SECONDS_MAX = 120
"""After this much more CPU time the kernel ends the process. No signal handler of Python interrupts a loop in C."""

WORD_CHARS_MAX = 17
"""A longer string in the code is a message rather than a word of the parsed language."""


class Summary(msgspec.Struct):
    seeds: int
    inputs: int
    """It includes the seeds."""
    lines: int
    """The lines in the functions of the target's modules."""
    lines_of_seeds: int
    reached_lines: int


class TooSlow(BaseException):
    """It is no Exception, so that the product does not catch it."""


class Runner:
    """Runs the inputs of a target, and records its faults."""

    def __init__(self, target: Target, faults: Path, last_input: BinaryIO) -> None:
        self.inputs = 0
        self._target = target
        self._faults = faults
        self._last_input = last_input.fileno()
        signal.signal(signal.SIGPROF, _interrupt)

    def run(self, data: bytes) -> bool:
        """Returns whether the product accepted the input."""
        self.inputs += 1
        os.ftruncate(self._last_input, os.pwrite(self._last_input, data, 0))
        try:
            return self._check_within_limits(data)
        except (Exception, TooSlow) as error:  # noqa: BLE001 - any exception is a fault
            self._record(data, error)
            return False

    def _check_within_limits(self, data: bytes) -> bool:
        peak_before_kib = _peak_memory_kib()
        signal.setitimer(signal.ITIMER_PROF, CPU_SECONDS_MAX)
        try:
            is_accepted = self._target.check(data)
        finally:
            signal.setitimer(signal.ITIMER_PROF, 0)
        assert _peak_memory_kib() - peak_before_kib <= GROWTH_KIB_MAX, "the input needs too much memory"
        return is_accepted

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


def _words(module: ModuleType) -> set[str]:
    """The short strings in a module's code, which include the keywords of what it parses."""
    nodes = ast.walk(ast.parse(inspect.getsource(module)))
    constants = [node.value for node in nodes if isinstance(node, ast.Constant)]
    return {constant for constant in constants if isinstance(constant, str) and 0 < len(constant) <= WORD_CHARS_MAX}


class Search:
    """Mutates the seeds, and the inputs that have reached new code."""

    def __init__(self, target: Target, runner: Runner, reach: Reach, mutator: Mutator) -> None:
        self._runner = runner
        self._reach = reach
        self._mutator = mutator
        self._seeds = target.seeds
        self._boundary_seeds = boundary_seeds(target)
        self._discoveries: list[bytes] = []

    def run_seeds(self) -> None:
        for seed in self._seeds + self._boundary_seeds:
            self._runner.run(seed)

    def run_mutations(self, seconds: float) -> None:
        """Search for this much CPU time, so that a busy machine tries as many inputs as an idle one."""
        end = math.inf

        @hypothesis.settings(
            max_examples=50,
            phases=[hypothesis.Phase.generate],
            derandomize=False,
            database=None,
            deadline=None,
            suppress_health_check=list(hypothesis.HealthCheck),
        )
        @hypothesis.given(MATERIALS, st.randoms(use_true_random=True))
        def run_chains(material: Material, random: Random) -> None:
            nonlocal end
            end = min(end, time.process_time() + seconds)  # Hypothesis needs seconds to prepare its first example
            for _ in range(CHAINS_PER_MATERIAL):
                if time.process_time() < end:
                    self._run_chain(material, random)

        while time.process_time() < end:
            run_chains()

    def _run_chain(self, material: Material, random: Random) -> None:
        """Mutate an input several times. Most refused steps are undone, to get past a parser's first checks."""
        pools = [self._seeds, self._boundary_seeds, self._discoveries or self._seeds]
        [pool] = random.choices(pools, weights=[3, 1, 6])
        parent = random.choice(pool)
        for _ in range(random.randint(1, CHAIN_LENGTH_MAX)):
            data = self._mutator.mutate(parent, material, random)[:INPUT_BYTES_MAX]
            score = self._reach.score
            is_accepted = self._runner.run(data)
            is_new = self._reach.score > score
            if len(data) > PARENT_BYTES_MAX:
                continue
            if is_new:
                self._discoveries.append(data)
            if is_new or is_accepted or random.random() < 1 / 3:
                parent = data


def fuzz(target: Target, modules: list[ModuleType], seconds: float, directory: Path) -> Summary:
    """Run the seeds, and then their mutations. The coverage of `modules` guides the search."""
    faults = directory / "faults"
    faults.mkdir(parents=True, exist_ok=True)
    mutator = Mutator(target, {word for module in modules for word in _words(module)})
    with (directory / "last.input").open("wb") as last_input, Reach(modules) as reach:
        runner = Runner(target, faults, last_input)
        search = Search(target, runner, reach, mutator)
        search.run_seeds()
        seeds, lines_of_seeds = runner.inputs, reach.reached_lines
        search.run_mutations(seconds)
    (directory / "missed.txt").write_text("".join(f"{file}:{line}\n" for file, line in reach.missed_lines()))
    return Summary(seeds, runner.inputs, reach.total_lines, lines_of_seeds, reach.reached_lines)


def main(name: str, seconds: int, directory: Path) -> None:
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())
    faulthandler.enable()
    faulthandler.register(signal.SIGXCPU, chain=True)
    _, hard_limit = resource.getrlimit(resource.RLIMIT_CPU)
    resource.setrlimit(resource.RLIMIT_CPU, (seconds + OVERTIME_SECONDS_MAX, hard_limit))
    target = TARGETS[name]
    modules = [importlib.import_module(f"meshcron.{module}") for module in target.modules]
    summary = fuzz(target, modules, seconds, directory)
    (directory / "summary.json").write_bytes(msgspec.json.encode(summary))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), Path(sys.argv[3]))
