
_mosctl_and_nodes() {
    if [[ $2 != -* && $3 == @(revoke|--with-admitted) ]]; then
        mapfile -t COMPREPLY < <(compgen -W '$(@NODES@)' -- "$2")
    else
        _mosctl "$@"
    fi
}
complete -F _mosctl_and_nodes -o bashdefault -o default mosctl
