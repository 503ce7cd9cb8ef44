"""Two workers, 16 tasks of one second of CPU time."""
import time
from concurrent.futures import ProcessPoolExecutor


def task(_):
    end = time.process_time() + 1
    while time.process_time() < end:
        sum(range(300_000))


with ProcessPoolExecutor(2) as pool:
    list(pool.map(task, range(16)))
