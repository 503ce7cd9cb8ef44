# pip builds a C extension from its source, one step at a time.
prepare() {
    packages gcc python3-dev
    venv wheel
    venv/bin/pip -q download --no-binary bitarray -d . bitarray==2.9.2 setuptools wheel
}
clean() { rm -rf out; }
run() { "$@" venv/bin/pip -q install --no-index -f . --no-cache-dir --target out bitarray; }
result() { PYTHONPATH=out venv/bin/python -B -c 'import bitarray.util; print(bitarray.util.int2ba(77))'; }
