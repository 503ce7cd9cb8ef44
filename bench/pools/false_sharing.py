"""Two processes, each of which counts in its own word of the same page."""
from multiprocessing import Process, RawArray

counts = RawArray("q", 512)


def count(index):
    for _ in range(60_000_000):
        counts[index] += 1


for index in (0, 256):
    Process(target=count, args=(index,)).start()
