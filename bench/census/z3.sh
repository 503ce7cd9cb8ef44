# A shell script starts a solver for each problem with &, and waits.
prepare() {
    packages z3
    for problem in {1..12}; do
        echo "(declare-const a (_ BitVec 32)) (declare-const b (_ BitVec 32))
            (assert (and (= (bvmul a b) (_ bv15485863 32)) (bvult a (_ bv$((30000 + problem)) 32)) (bvult b (_ bv30000 32))))
            (check-sat)" > $problem.smt2
    done
    echo 'for problem in *.smt2; do z3 $problem > $problem.out & done; wait' > solve
}
clean() { rm -f ./*.out; }
run() { "$@" bash solve; }
result() { cat ./*.out; }
