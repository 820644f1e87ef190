"""Types the transcript on standard input into a program in a terminal: terminal.py COMMAND

Each prompt must be that of the transcript, the lines below it must be printed, and no error.
"""

import os
import pty
import re
import select
import sys
import termios

from pages import PROMPT, first_missing

# Only detects a program that hangs.
PATIENCE_S = 60
# Line editors turn on bracketed paste before each prompt, also if they then draw it several times.
NEW_PROMPT = "\x1b[?2004h"
CONTROL = re.compile(r"\x1b\[[0-9;?]*[a-zA-Z]|\r")


def read(terminal: int) -> bytes:
    """Returns nothing once the program has ended."""
    if not select.select([terminal], [], [], PATIENCE_S)[0]:
        sys.exit(f"the program has printed nothing for {PATIENCE_S} s")
    try:
        return os.read(terminal, 65536)
    except OSError:
        return b""


def until_prompt(terminal: int) -> tuple[str, str]:
    """Returns what the program prints before its next prompt, and the prompt."""
    screen = b""
    while chunk := read(terminal):
        screen += chunk
        output, found, prompt = screen.decode(errors="replace").partition(NEW_PROMPT)
        output, prompt = CONTROL.sub("", output), CONTROL.sub("", prompt)
        if found and prompt.endswith(("> ", "# ")):
            print(output, end="", flush=True)
            return output, prompt
    sys.exit(f"the program has ended: {screen.decode(errors='replace')}")


def main() -> None:
    steps: list[tuple[str, str, list[str]]] = []
    for line in sys.stdin.read().splitlines():
        if match := PROMPT.fullmatch(line):
            steps.append((match[1], match[2], []))
        else:
            steps[-1][2].append(line)

    process, terminal = pty.fork()
    if process == 0:
        termios.tcsetwinsize(0, (200, 200))
        os.execvpe("bash", ["bash", "-c", sys.argv[1]], os.environ | {"TERM": "xterm"})
    _, prompt = until_prompt(terminal)
    for shown, command, expected in steps:
        if prompt != shown:
            sys.exit(f"the page shows the prompt '{shown}', but it is '{prompt}'")
        print(prompt, end="")
        os.write(terminal, f"{command}\r".encode())
        output, prompt = until_prompt(terminal)
        if re.search(r"^error:", output, re.IGNORECASE | re.MULTILINE):
            sys.exit(f"this has failed: {command}")
        if missing := first_missing(expected, output):
            sys.exit(f"the page shows a line that was not printed: {missing}")
    os.write(terminal, b"\x04")
    while read(terminal):
        pass
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(process, 0)[1]))


if __name__ == "__main__":
    main()
