"""Lets programs take short turns on the processors, so that all meet the same machine."""

import contextlib
import itertools
import os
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


def take_turns(commands: list[list[str]], tries: int = 3) -> list[subprocess.CompletedProcess[str]]:
    """Runs the commands to their end. Their output must fit into a pipe's buffer."""
    runs = [
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        for command in commands
    ]
    try:
        for run in runs:
            send(run, signal.SIGSTOP)
        # One that has ended keeps its turn, or the others would get more time.
        for run in itertools.cycle(runs):
            if all(other.poll() is not None for other in runs):
                break
            send(run, signal.SIGCONT)
            time.sleep(TURN_S)
            send(run, signal.SIGSTOP)
    finally:
        for run in runs:
            send(run, signal.SIGTERM)
            send(run, signal.SIGCONT)
    ended = [subprocess.CompletedProcess(run.args, run.wait(), *run.communicate()) for run in runs]
    # Clusters that start at the same time may choose the same free port.
    if tries > 1 and any("Address already in use" in run.stderr for run in ended):
        return take_turns(commands, tries - 1)
    return ended
