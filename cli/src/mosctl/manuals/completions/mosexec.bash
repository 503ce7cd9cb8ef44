
# The first word that is no option begins the command, which is completed as after nice or sudo.
_mosexec_and_command() {
    local cur prev words cword at
    _init_completion || return
    for ((at = 1; at <= COMP_CWORD; at++)); do
        case ${COMP_WORDS[at]} in
        --) ((at < COMP_CWORD)) && { _command_offset $((at + 1)); return; } ;;
        -*) ;;
        # bash splits words at these.
        [=@:]) ((at++)) ;;
        *)
            [[ " @VALUED@ " == *" ${COMP_WORDS[at - 1]} "* ]] && continue
            [[ ${COMP_WORDS[at - 1]} == @(-*j|--jobs) && ${COMP_WORDS[at]} == +([0-9]) ]] && continue
            _command_offset $at
            return
            ;;
        esac
    done
    [[ $cur == --*=* ]] && prev=${cur%%=*} cur=${cur#*=}
    local earlier=${cur%"${cur##*,}"}
    case $prev in
    --on | --nodes) mapfile -t COMPREPLY < <(compgen -P "$earlier" -W '$(@NODES@)' -- "${cur##*,}") ;;
    --ssh) _known_hosts_real -a -p "$earlier" -- "${cur##*,}" ;;
    *) _mosexec "$@" ;;
    esac
}
complete -F _mosexec_and_command -o bashdefault -o default mosexec
