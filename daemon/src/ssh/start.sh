# The host's side of a connection, for any POSIX shell. Home sets these before:
#   key     its public key, which also marks the lines for it     part    host, sandbox, step or resume
#   digest  that of the bundle                                    names   those of its files
#   number  tells this host from the others of its job
# Home sends nothing until it is asked, so no buffer of the shell or of head can take too much.
say() { printf '\n%s %s\n' "$key" "$*"; }
fail() { say "$@"; exit 1; }
intact() { LD_LIBRARY_PATH=. ./mosd --ssh-job check "$digest" $names; }

say hello
machine=$(uname -sm)
[ "$machine" = 'Linux x86_64' ] || fail machine "$machine"
cache=${XDG_CACHE_HOME:-$HOME/.cache}/homenode
umask 077
[ -d "$cache/programs/$digest" ] || mkdir -p "$cache/programs/$digest"
cd "$cache/programs/$digest" || fail full "$cache"
unset LD_PRELOAD
if ! intact 2> /dev/null; then
    # Other hosts may share this directory, and run the programs in it.
    own=new.$key.$number
    mkdir "$own" || fail full "$cache"
    # Tells home that a slow upload goes on. It ends with the connection at the latest.
    while sleep 1 > /dev/null && say have $(wc -c < "$own/part"); do :; done < /dev/null 2> /dev/null &
    teller=$!
    trap 'rm -rf "$own"; kill $teller' EXIT
    trap 'exit 1' HUP PIPE TERM
    # POSIX does not promise gzip.
    form=gzip unpack='gzip -dc'
    command -v gzip > /dev/null || form=plain unpack=cat
    for name in $names; do
        say $form "$name"
        read -r bytes && head -c "$bytes" > "$own/part" && [ $(wc -c < "$own/part") = "$bytes" ] &&
            $unpack < "$own/part" > "$own/$name" && chmod 700 "$own/$name" && : > "$own/part" || fail full "$cache"
    done
    (cd "$own" && intact) || fail noexec "$cache"
    for name in $names; do
        # Only a damaged file is replaced.
        ln "$own/$name" . 2> /dev/null || cmp -s "$own/$name" "$name" || mv -f "$own/$name" . || fail full "$cache"
    done
    trap - EXIT
    rm -rf "$own"; kill $teller; wait $teller 2> /dev/null
fi
# glibc reserves 64 MiB of addresses for the allocations of each thread.
[ "$(ulimit -v 2> /dev/null)" = unlimited ] || export MALLOC_ARENA_MAX=1
LD_LIBRARY_PATH=. exec ./mosd --ssh-job "$part" "$key" "$number"
