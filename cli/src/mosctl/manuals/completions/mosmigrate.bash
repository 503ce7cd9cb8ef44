
_mosmigrate_and_nodes() {
    case $2:$3 in
    -*) _mosmigrate mosmigrate "$2" "$3" ;;
    *:checkpoint) compopt -o default ;;
    *:--all) mapfile -t COMPREPLY < <(compgen -W 'home best $(@NODES@)' -- "$2") ;;
    *:[0-9]*) mapfile -t COMPREPLY < <(compgen -W 'home best checkpoint $(@NODES@)' -- "$2") ;;
    *) mapfile -t COMPREPLY < <(compgen -W '$(mosps -o pid 2>/dev/null | tail -n +2)' -- "$2") ;;
    esac
}
complete -F _mosmigrate_and_nodes mosmigrate migrate
