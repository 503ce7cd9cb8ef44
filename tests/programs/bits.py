"""Prints a digest of results whose last bits depend on the code that NumPy and OpenBLAS choose, after using OpenSSL.

With a number it has a pool of so many workers compute them until there is a file `moved`, and prints each digest that they got.
"""
import hashlib
import multiprocessing
import os
import sys


def digest():
    import numpy

    values = numpy.random.default_rng(1).random((96, 96))
    results = values @ values, numpy.exp(values), numpy.sin(values), numpy.argsort((values * 4).astype(int))
    return hashlib.sha256(b"".join(result.tobytes() for result in results)).hexdigest()


def until_moved(worker):
    digests = {digest()}
    open(f"ready.{worker}", "w").close()
    while not os.path.exists("moved"):
        digests.update(digest() for _ in range(50))
    return digests | {digest()}


if len(sys.argv) == 1:
    print(digest())
else:
    workers = int(sys.argv[1])
    with multiprocessing.get_context("fork").Pool(workers) as pool:
        print(*set().union(*pool.map(until_moved, range(workers), 1)))
