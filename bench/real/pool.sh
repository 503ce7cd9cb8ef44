# A forked pool of 16 workers, or as many as WORKERS says, which search 200 MB of NumPy data that their parent has loaded.
prepare() {
    venv numpy==2.2.6
    # Random bits, so that compression saves nothing.
    venv/bin/python -c "
import numpy
numpy.save('hashes', numpy.random.default_rng(0).integers(2**64, size=(500, 50_000), dtype='uint64'))"
}
toolchain() { ls -d /usr/lib/python3.*; }
workers() { echo "${WORKERS:-16}"; }
clean() { rm -f output; }
run() {
    "$@" venv/bin/python -c "
import multiprocessing, numpy
hashes = numpy.load('hashes.npy')
def neighbours(query):
    return sum(numpy.count_nonzero(numpy.bitwise_count(row ^ query) < 20) for row in hashes)
with multiprocessing.get_context('fork').Pool($(workers)) as pool:
    print(pool.map(neighbours, hashes[0, :768].tolist()))" > output
}
result() { cksum output; }
