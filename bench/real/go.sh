# The standard library of Go 1.19.
prepare() { packages golang-1.19-go; }
toolchain() { ls -d /usr/{lib,share}/go-1.19; }
clean() { rm -rf cache; }
run() { GOCACHE=$work/cache CGO_ENABLED=0 "$@" /usr/lib/go-1.19/bin/go build -trimpath -a std; }
ideal() { GOFLAGS="-p=$NODES -toolexec=$PLACE" run; }
# The archives in the cache are named by their content.
result() { grep -rl '^!<arch>' cache | sort | cksum; }
