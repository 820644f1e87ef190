#!/usr/bin/env python3
"""Measures what the archive costs, and how long a restore and a fork take.

    e2e/archive/measure.py KV_CLI [KEYS [VALUE_BYTES [ROUNDS]]]
"""
import os
import re
import subprocess
import sys
import tempfile
import time
from subprocess import DEVNULL, PIPE

KV_CLI = os.path.abspath(sys.argv[1])
KEYS = int(sys.argv[2]) if len(sys.argv) > 2 else 10_000_000
VALUE_BYTES = int(sys.argv[3]) if len(sys.argv) > 3 else 50
ROUNDS = int(sys.argv[4]) if len(sys.argv) > 4 else 3


def start(line, **streams):
    return subprocess.Popen([KV_CLI, *line.split()], text=True, **streams)


def run(line):
    done = subprocess.run([KV_CLI, *line.split()], text=True, capture_output=True)
    assert done.returncode == 0, done
    return done.stdout + done.stderr


def wait_for(process, words):
    return next(line for line in process.stderr if words in line)


def processor_seconds(process):
    with open(f"/proc/{process.pid}/stat") as stat:
        return sum(map(int, stat.read().split()[13:15])) / os.sysconf("SC_CLK_TCK")


def puts(name, server):
    bench = start("--format csv bench --clients 64 --time 8", stdout=PIPE, stderr=PIPE)
    wait_for(bench, "put:")
    before = processor_seconds(server)
    time.sleep(6)
    loss = re.findall(r"\(RPO\): (\S+ s)", run("status"))
    wait_for(bench, "get:")
    used = processor_seconds(server) - before
    count, rate = bench.communicate()[0].splitlines()[1].split(",")[1:3]
    print(f"{name}: {rate} puts/s, {used / int(count) * 1e6:.0f} us each, loss {loss}", flush=True)


def load():
    loader = start("--format csv import -", stdin=PIPE)
    loader.stdin.write("key,value\n")
    loader.stdin.writelines(
        f"user/{key:010},{os.urandom(VALUE_BYTES // 2).hex()}\n" for key in range(KEYS))
    loader.stdin.close()
    assert loader.wait() == 0


def timed(line, commands=""):
    began = time.monotonic()
    process = start(line, stdin=PIPE, stderr=PIPE)
    process.stdin.write(commands)
    process.stdin.close()
    for said in process.stderr:
        print(f"  {time.monotonic() - began:6.1f} s  {said}", end="")
    _, status, used = os.wait4(process.pid, 0)
    assert status == 0
    print(f"{line}: {time.monotonic() - began:.1f} s, {used.ru_utime + used.ru_stime:.1f} s of "
          f"processor time, {used.ru_maxrss >> 10} MiB", flush=True)


with tempfile.TemporaryDirectory() as directory:
    os.chdir(directory)
    server = start("dev --no-shell --data live --listen 127.0.0.1:0", stderr=PIPE, stdin=DEVNULL)
    try:
        os.environ["MERIDIAN_ENDPOINT"] = wait_for(server, "serving other clients").split()[-1]
        for number in range(ROUNDS):
            puts("without", server)
            run(f"archive start round-{number}")
            puts("with", server)
            run("archive stop")
        # All keys come after the checkpoint, which is the worse case for a restore and a fork.
        run("archive start archive")
        load()
        print(run("archive check"), run("archive stop"), run("archive list --archive archive"))
    finally:
        server.kill()
    os.sync()
    timed("fork --archive archive --at latest --data fork", f"get user/{KEYS // 2:010}\n")
    timed("archive restore --archive archive --at latest --data restored")
    os.sync()
    began = time.monotonic()
    subprocess.run("cp -r --reflink=never restored copy && sync && du -sm copy", shell=True, check=True)
    print(f"a copy of the restored files: {time.monotonic() - began:.1f} s")
