# Starts a shell behind a command such as srun, for any POSIX shell. Home sets these before:
#   key     its public key, which also marks the lines for it     via     the command
# Home sends that shell's script when it is asked. Without this variable srun holds an unfinished line back.
# shellcheck shell=sh disable=SC2154
export SLURM_UNBUFFEREDIO=1
printf '\n%s via\n' "$key"
# After a lost connection the job needs its allocation, to run on or to save its changes. srun would end at a closed
# pipe.
outlast() { cat || cat > /dev/null; }
{ sh -c 'echo $$; eval "exec $1 sh"' --via "$via" 2>&1 >&3 3>&- | outlast >&2 3>&-; } 3>&1 | {
    read -r waiting
    # A command that waits in a queue does not notice that home is gone. A write does.
    (trap '' PIPE; while sleep 1 > /dev/null && echo; do :; done; kill "$waiting") < /dev/null 2> /dev/null &
    IFS= read -r first
    { kill $!; wait $!; } 2> /dev/null
    printf '%s\n' "$first"
    outlast
}
exit
