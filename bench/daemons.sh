# Sourced by benches that need a cluster of daemons on loopback. They set `bin` and `work`, which is removed at the end.

pids=()
trap 'kill "${pids[@]}" 2> /dev/null || true; wait; rm -rf "$work"' EXIT

# on_node N COMMAND...: with `pinned` set, node N has only core N - 1.
on_node() { HOMENODE_SOCKET=$work/$1/socket exec ${pinned:+taskset -c $(($1 - 1))} "${@:2}"; }
ctl() { (on_node "$1" "$bin/mosctl" --config "$work/$1/mosd.toml" "${@:2}"); }

# start_nodes COUNT: returns when all are up. `pids` has the daemons.
start_nodes() {
    local i words
    for ((i = 1; i <= $1; i++)); do
        mkdir -m 755 "$work/$i"
        printf 'name = "n%d"\nlisten = "127.77.0.%d:7746"\nstate = "%s/state"\nsocket = "%s/socket"\nspeed = 1.0\n' \
            "$i" "$i" "$work/$i" "$work/$i" > "$work/$i/mosd.toml"
        if ((i == 1)); then
            ctl 1 init --no-start > "$work/said"
        else
            read -r _ words < <(ctl 1 invite 2> /dev/null)
            # shellcheck disable=SC2086
            ctl "$i" $words --no-start > "$work/said"
        fi
        on_node "$i" "$bin/mosd" --config "$work/$i/mosd.toml" 2> "$work/$i/log" &
        pids+=($!)
        until ctl "$i" status > /dev/null 2>&1; do sleep 0.05; done
    done
    until [ "$(ctl 1 nodes | grep -c ' up ')" = "$1" ]; do sleep 0.2; done
}
