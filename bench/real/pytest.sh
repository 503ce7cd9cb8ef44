# Tests of NetworkX, under pytest-xdist.
prepare() { venv networkx==3.4.2 numpy==2.2.6 scipy==1.15.3 pytest==8.3.5 pytest-xdist==3.6.1 execnet==2.1.1; }
toolchain() { ls -d /usr/lib/python3.*; }
# pytest compiles the tests when it first collects them, which no run is to pay for.
clean() { PYTEST_ADDOPTS=--collect-only run; rm output; }
run() {
    "$@" venv/bin/pytest -q -n auto -p no:cacheprovider \
        --pyargs networkx.algorithms.{flow,connectivity,centrality,isomorphism,shortest_paths} > output
}
ideal() { place_python stdin.readline; PYTEST_XDIST_AUTO_NUM_WORKERS=$NODES run; }
result() { grep -o '[0-9]* passed' output; }
