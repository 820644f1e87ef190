"""Builds the programs, describes the machine, and runs the commands of a part."""

import hashlib
import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from .parts import Part
from .results import ReportError, Result, Row, Setup
from .turns import take_turns


def output_of(command: list[str], cwd: Path | None = None) -> str:
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=cwd) as process:
        try:
            output, _ = process.communicate()
        finally:
            # Not SIGKILL, after which the servers of kv-bench would run on.
            process.terminate()
            process.wait()
    if process.returncode != 0:
        raise ReportError(f"`{shlex.join(command)}` ended with status {process.returncode}")
    return output


def build(root: Path) -> Path:
    """Returns the directory of the programs."""
    packages = ["-p", "meridian", "-p", "kv-cli", "-p", "meridian-bench"]
    output_of(["cargo", "build", "--locked", "--profile", "dist", *packages, "--bins"], root)
    metadata = output_of(["cargo", "metadata", "--no-deps", "--format-version", "1"], root)
    return Path(json.loads(metadata)["target_directory"]) / "dist"


def prepare(programs: Path) -> Setup:
    """Installs etcd and PostgreSQL, and describes all that the figures depend on."""
    machine = describe_machine()
    server = programs / "meridian"
    # It would replace the server that is described here.
    os.environ.pop("KV_BENCH_MERIDIAN", None)
    installed = output_of([str(programs / "kv-bench"), "peers", "install"])
    etcd, postgres = (Path(line.split(": ", 1)[1]) for line in installed.splitlines())
    # Only its directory tells the profile of a program.
    profile = programs.name if programs.name in ("debug", "release") else "dist"
    versions = (
        f"Meridian {version(server)} (one `{profile}` build), "
        f"PostgreSQL {version(postgres / 'postgres')} and etcd {version(etcd)}"
    )
    with server.open("rb") as file:
        return Setup(versions, machine, hashlib.file_digest(file, "sha256").hexdigest())


def version(program: Path) -> str:
    found = re.search(r"\d+(\.\d+)+", output_of([str(program), "--version"]))
    if not found:
        raise ReportError(f"`{program} --version` prints no version")
    return found[0]


def describe_machine() -> str:
    directory = tempfile.gettempdir()
    file_system = output_of(["df", "--output=fstype", directory]).split()[-1]
    if file_system in ("tmpfs", "ramfs"):
        raise ReportError(f"{directory} is in memory, where a sync costs nothing: set TMPDIR")
    processors = Path("/proc/cpuinfo").read_text()
    model = re.search(r"^model name\s*: (.+)", processors, re.MULTILINE)
    name = re.sub(r"\((R|TM)\)", "", model[1]) if model else os.uname().machine
    kind = "virtual machine" if " hypervisor" in processors else "machine"
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    cores = len(os.sched_getaffinity(0))
    return f"{kind} with {cores} cores ({name}), {memory_gib:.0f} GiB of memory and {file_system}"


def processor_ticks() -> tuple[int, int]:
    """Those that other virtual machines took, and all."""
    ticks = [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[-1], sum(ticks)


def run(part: Part, programs: Path, setup: Setup) -> Result:
    commands = [
        [str(programs / program), *arguments]
        for program, *arguments in map(shlex.split, part.commands)
    ]
    began, (stolen_before, all_before) = time.monotonic(), processor_ticks()
    if part.paired_runs:
        rows = run_paired(commands, part.paired_runs)
    else:
        rows = [row for at, command in enumerate(commands) for row in parse(output_of(command), at)]
    stolen, all_ticks = processor_ticks()
    steal = (stolen - stolen_before) / max(all_ticks - all_before, 1)
    return Result(setup, part.commands, rows, time.monotonic() - began, time.time(), steal)


def run_paired(commands: list[list[str]], runs: int) -> list[Row]:
    """Each run has new clusters, because two of the same kind differ too."""
    rows = []
    order = list(range(len(commands)))
    for _ in range(runs):
        for at, ended in zip(order, take_turns([commands[at] for at in order]), strict=True):
            sys.stderr.write(ended.stderr)
            if ended.returncode != 0:
                raise ReportError(f"`{shlex.join(ended.args)}` ended with {ended.returncode}")
            rows += parse(ended.stdout, at)
        order.reverse()
    return rows


def parse(output: str, command: int) -> list[Row]:
    try:
        return [json.loads(line) | {"command": command} for line in output.splitlines()]
    except ValueError as error:
        raise ReportError(f"kv-bench printed something other than JSON: {error}") from error
