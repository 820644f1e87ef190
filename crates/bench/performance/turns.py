"""Lets programs take short turns on the processors, so that all meet the same machine."""

import contextlib
import itertools
import os
import select
import signal
import subprocess
import time
from pathlib import Path

TURN_S = 0.06


def family(pid: int) -> list[int]:
    """A process and its children."""
    pids = [pid]
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                pids += map(int, (thread / "children").read_text().split())
    return pids


def send(run: subprocess.Popen[str], number: signal.Signals) -> None:
    if run.poll() is None:
        for pid in family(run.pid):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)


class Ended(subprocess.CompletedProcess[str]):
    """A command that has taken its turns."""

    turns_until_output: int


def take_turns(
    commands: list[list[str]], delays: list[int] | None = None, tries: int = 3
) -> list[Ended]:
    """Runs the commands to their end, each after a delay in turns.

    Their output must fit into a pipe's buffer.
    """
    silent = [0] * len(commands)
    # A program that keeps the processors busy delays its own stop. Its next turn is that shorter.
    overrun = [0.0] * len(commands)
    runs = [
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        for command in commands
    ]
    try:
        for run in runs:
            send(run, signal.SIGSTOP)
        # One that has ended keeps its turn, or the others would get more time.
        for turn, run in enumerate(itertools.cycle(runs)):
            if all(other.poll() is not None for other in runs):
                break
            lap, at = divmod(turn, len(runs))
            if not delays or lap >= delays[at]:
                assert run.stdout
                silent[at] += not select.select([run.stdout], [], [], 0)[0]
                send(run, signal.SIGCONT)
            began = time.monotonic()
            time.sleep(TURN_S - min(overrun[at], TURN_S / 2))
            send(run, signal.SIGSTOP)
            overrun[at] += time.monotonic() - began - TURN_S
    finally:
        for run in runs:
            send(run, signal.SIGTERM)
            send(run, signal.SIGCONT)
    ended = [Ended(run.args, run.wait(), *run.communicate()) for run in runs]
    for result, turns in zip(ended, silent, strict=True):
        result.turns_until_output = turns
    # Clusters that start at the same time may choose the same free port.
    if tries > 1 and any("Address already in use" in run.stderr for run in ended):
        return take_turns(commands, delays, tries - 1)
    return ended
