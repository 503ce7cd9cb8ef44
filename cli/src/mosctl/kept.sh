# Lists what Homenode keeps for this user on this machine, after some removals. For any POSIX shell. Set before:
#   goes      the kinds that are removed, of: programs cache lasting saved
#   unwanted  the names of further lasting directories that are
# Each row has five fields that end with NUL: kind, KiB, count, directory, and a label.
# shellcheck shell=sh disable=SC2154
cache=${XDG_CACHE_HOME:-$HOME/.cache}/homenode
case ${XDG_STATE_HOME:-} in /*) state=$XDG_STATE_HOME/homenode ;; *) state=$HOME/.local/state/homenode ;; esac
row() { printf '%s\000' "$@"; }
has() { case " $1 " in *" $2 "*) ;; *) false ;; esac; }
fail() { printf '%s\n' "$*" >&2; exit 1; }
command -v timeout > /dev/null && briefly='timeout 10' || briefly=
# Prints nothing if it takes too long.
room() { $briefly du -sk "$1" 2> /dev/null | { read -r size _; echo "$size"; }; }

# Start-up files may have printed anything before this.
row '' homenode-kept
has "$goes" programs && { rm -rf "$cache/programs" || exit; }
[ -d "$cache/programs" ] && row programs "$(room "$cache/programs")" 1 "$cache/programs" ''
for part in "$cache"/cache/*/; do
    # Its directories hold saved changes.
    has "$goes" cache && [ -d "$part" ] && { find "$part" -maxdepth 1 -type f -exec rm -f {} + || exit; }
    # shellcheck disable=SC2046
    set -- $(find "$part" -maxdepth 1 -type f -exec du -k {} + 2> /dev/null |
        awk '{ sum += $1 } END { print sum + 0, NR }')
    [ "$2" = 0 ] || row cache "$1" "$2" "${part%/}" ''
done
for own in "$state"/there/*; do
    if ! [ -L "$own/for" ] || has removed "$(basename "$own" | cut -d - -f 1)"; then continue; fi
    label=$(readlink "$own/for")
    if has "$goes" lasting || has "$unwanted" "${own##*/}"; then
        flock -n "$own/lock" mv "$own" "$state/there/removed-${own##*/}-$$" ||
            fail "remove the directory for $label: a container shows it:" \
                "\`mosctl containers --end\` ends those of this machine"
        row removed '' 1 "$own/files" "$label"
    else
        row lasting "$(room "$own/files")" 1 "$own/files" "$label"
    fi
done
for trash in "$state"/there/removed-*; do
    # Go's module cache is read-only.
    [ -n "$goes$unwanted" ] && [ -d "$trash" ] && { chmod -R u+rwX "$trash"; rm -rf "$trash" || exit; }
done
for file in "$state"/unsent/* "$cache"/cache/*/unsent/*; do
    name=${file##*/}
    owner=${name##*-}
    if [ -d "$file" ]; then
        row output "$(room "$file")" 1 "$file" ''
    elif [ -f "$file" ]; then
        # The changes of a detached job stay until that is collected.
        has "$goes" saved && ! [ -d "$state/unsent/job-${owner%.*}" ] && ! [ -d "${file%/*}/job-${owner%.*}" ] &&
            flock -n "$file" rm "$file" && continue
        row saved "$(room "$file")" 1 "$file" ''
    fi
done
if has "$goes" programs; then
    rm -f "$cache"/cache/purged*
    rmdir "$cache"/cache/*/unsent "$cache"/cache/* "$cache/cache" "$cache" \
        "$state/unsent" "$state/there" "$state" 2> /dev/null
fi
free=$(df -kP "$HOME" 2> /dev/null | awk 'NR == 2 { print $4 }')
row machine "$free" "$(nproc)" "$HOME" "$(cut -d ' ' -f 1 /proc/loadavg)"
