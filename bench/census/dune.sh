# OCaml's dune builds a program of generated modules.
prepare() {
    packages ocaml-dune ocaml-nox
    echo '(lang dune 2.0)' > dune-project
    echo '(executable (name main))' > dune
    for module in {1..36}; do
        for function in {1..100}; do
            echo "let f$function = List.fold_left (fun text (a, b) ->
                match a with Some x when x > $module -> Printf.sprintf \"%s%d\" text x | _ -> text ^ b) \"\""
        done > m$module.ml
        echo "let () = print_endline (M$module.f1 [Some 7, \"-\"])" >> main.ml
    done
}
clean() { rm -rf _build; }
run() { "$@" dune build; }
result() { _build/default/main.exe; }
