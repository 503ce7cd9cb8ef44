# Sourced by benches that time a command natively and on node 2. They set `top` and `work`.

natively() { "$@"; }
on_node_2() { "$top/target/release/mosexec" --embedded 2 --on 2 -- "$@"; }
other_build() { "$OTHER/mosexec" --embedded 2 --on 2 -- "$@"; }

# in_turns NAME FURTHER_WAYS COMMAND...: prints one line. A way is a function that runs its arguments.
in_turns() {
    local name=$1 ways="natively ${usual_ways-on_node_2 ${OTHER:+other_build}} $2" way from took unit
    shift 2
    # The first run fills the page cache.
    [ -n "${is_warm-}" ] || "$@"
    for _ in $(seq "${RUNS:-5}"); do
        unit=1000000000
        for way in $ways; do
            from=$(date +%s%N)
            "$way" "$@"
            took=$(($(date +%s%N) - from))
            echo $((took * 1000 / unit)) >> "$work/$way"
            [ "$way" != natively ] || unit=$took
        done
    done
    printf '%s' "$name"
    for way in $ways; do
        sort -n "$work/$way" | awk -v way="${way//_/ }" '{ all[NR] = $1 / 1000 }
            END { printf " | %s %.2f (%.2f-%.2f)", way, all[int((NR + 1) / 2)], all[1], all[NR] }'
        rm "$work/$way"
    done
    echo
}
