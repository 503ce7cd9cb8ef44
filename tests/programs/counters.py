# Two processes add to a counter in a mapped file, under a lock, until there is a file "end" or its fourth word is set.
import mmap, multiprocessing, os, time

file = open("counter", "w+b")
file.truncate(4096)
words = memoryview(mmap.mmap(file.fileno(), 4096)).cast("q")
lock, pause = multiprocessing.Lock(), float(os.environ.get("PAUSE", 0.001))
child = os.fork()
if child:
    with open("child", "w") as pid:
        pid.write(str(child))
    print("ready", flush=True)
while not os.path.exists("end") and not words[3]:
    for _ in range(10 if pause else 10000):
        with lock:
            words[0] += 1
        words[1 if child else 2] += 1
    time.sleep(pause)
if child:
    assert os.wait()[1] == 0 and words[0] == words[1] + words[2], words[:3].tolist()
    print("none lost")
