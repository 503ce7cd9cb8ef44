# Black formats copies of some packages of Python's library.
prepare() {
    venv black
    for copy in 1 2 3; do
        mkdir -p unformatted/$copy
        cp -r /usr/lib/python3.*/{wsgiref,json,tomllib,html/parser.py} unformatted/$copy
    done
}
clean() { rm -rf src cache; cp -r unformatted src; }
run() { BLACK_CACHE_DIR=cache "$@" venv/bin/black -q src; }
result() { find src -name '*.py' | sort | xargs cat | cksum; }
