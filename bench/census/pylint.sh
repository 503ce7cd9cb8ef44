# Pylint checks copies of a package of Python's library, in a forked pool.
prepare() {
    venv pylint
    for copy in 1 2 3; do cp -r /usr/lib/python3.*/wsgiref app$copy; done
}
clean() { rm -f output; }
run() { "$@" venv/bin/pylint -j0 --exit-zero --disable duplicate-code app? > output; }
result() { grep ^app output | sort | cksum; }
