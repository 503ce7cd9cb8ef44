"""Eighty processes read the files that the arguments name, and all begin at the same moment."""
import os
import sys

gate, opener = os.pipe()
for _ in range(80):
    if os.fork() == 0:
        os.close(opener)
        os.read(gate, 1)
        for name in sys.argv[1:]:
            open(name, "rb").read()
        os._exit(0)
os.close(opener)
for _ in range(80):
    assert os.wait()[1] == 0
