complete -c mosmigrate -n 'not __fish_seen_subcommand_from checkpoint' -xa 'home best checkpoint (@NODES@)'
complete -c migrate --wraps mosmigrate
