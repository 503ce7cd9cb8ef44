complete -c mosexec -l on -l nodes -xa '(@NODES@)'
# The function takes leading long options for its own, so a word that is none comes first.
complete -c mosexec -xa '(__fish_complete_subcommand = @VALUED@)'
