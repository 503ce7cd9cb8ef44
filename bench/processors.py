#!/usr/bin/env python3
"""What it costs that a host has another processor than home, in both ways of answering CPUID.

    bench/processors.py target/release/mosexec
"""
import os
import statistics
import subprocess
import sys
import time

FAULTS = {"equal": "", "faulting": "same-processor", "patching": "same-processor,cpuid-faulting"}
GUEST = """
import os, statistics, timeit
median = lambda count, work: statistics.median(timeit.repeat(work, number=1, repeat=count))
print(median(200, lambda: os.waitpid(os.posix_spawn("/bin/true", ["true"], {}), 0)), median(3000, lambda: os.getpriority(0, 0)))
"""


def run(way, program):
    command = [sys.argv[1], "--embedded", "2", "--on", "2", "/usr/bin/python3", "-c", program]
    return subprocess.check_output(command, env={**os.environ, "HOMENODE_FAULT": FAULTS[way]})


def measure(way):
    start, call = map(float, run(way, GUEST).split())
    began = time.perf_counter()
    run(way, "import numpy")
    return start, call, time.perf_counter() - began


if len(sys.argv) != 2:
    sys.exit(__doc__)
rounds = [{way: measure(way) for way in FAULTS} for _ in range(5)]
for way in FAULTS:
    start, call, job = map(statistics.median, zip(*(each[way] for each in rounds)))
    print(f"{way}: a start {start * 1e3:.1f} ms, a call {call * 1e6:.0f} µs, a job with NumPy {job * 1e3:.0f} ms")
