# Workers that share locks, queues, an array and a database in WAL mode.
import multiprocessing, sqlite3, tempfile, time
from concurrent.futures import ProcessPoolExecutor
from multiprocessing.shared_memory import SharedMemory

TASKS, PART = 24, 50_000


def work(task):
    global database
    number, name, path = task
    memory = SharedMemory(name)
    memory.buf[number * PART : (number + 1) * PART] = bytes([number]) * PART
    memory.close()
    database = database or sqlite3.connect(path, timeout=100, isolation_level=None)
    database.execute("pragma synchronous = off")
    for _ in range(10):
        database.execute("update counter set value = value + ?", (number,))
        time.sleep(0.005)
    return number * number


database = None
if __name__ == "__main__":
    for method in "fork", "spawn":
        with tempfile.TemporaryDirectory() as directory:
            path, memory = directory + "/data", SharedMemory(create=True, size=TASKS * PART)
            first = sqlite3.connect(path)
            first.executescript("pragma journal_mode = wal; create table counter as select 0 as value")
            first.close()
            with ProcessPoolExecutor(3, multiprocessing.get_context(method)) as pool:
                print(sum(pool.map(work, [(number, memory.name, path) for number in range(TASKS)])))
            print(sum(memory.buf), sqlite3.connect(path).execute("select * from counter, pragma_integrity_check").fetchall())
            memory.unlink()
