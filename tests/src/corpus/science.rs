//! Programs of scientists and developers: simulation, algebra, solvers, maps, circuits, text.

use super::{Program, job, same};

pub(super) const SCIENCE: &[Program] = &[
    same(
        "maxima",
        &["maxima"],
        r#"printf 'display2d: false$\nfactor(x^60 - 1);\nintegrate(1 / (1 + x^6), x);\ninvert(genmatrix(lambda([i, j], 1 / (i + j - 1)), 12, 12))[12][12];\nsum(bern(2 * k), k, 1, 60);\ntaylor(exp(sin(x)), x, 0, 25);\nsolve(x^3 - 3 * x + 1, x);\nifactors(2^101 - 1);\n' > m.mac; maxima --very-quiet -b m.mac"#,
    ),
    same(
        "gap: groups",
        &["gap"],
        r#"printf 'g := SymmetricGroup(9);; Print(Size(g), " ", Length(ConjugacyClasses(g)), "\\n");\nm := Group((1,2,3,4,5,6,7,8,9,10,11), (3,7,11,8)(4,10,5,6));; Print(Size(m), " ", IsSimple(m), " ", Length(ConjugacyClassesSubgroups(SymmetricGroup(6))), "\\n");\nPrint(Collected(Factors(2^120 - 1)), "\\n"); Print(Sum([1..300000], i -> i^2 mod 97), "\\n"); QUIT;\n' > g.g; gap -q -A g.g < /dev/null"#,
    ),
    same(
        "pari: numbers",
        &["gp"],
        r#"printf 'print(factor(2^149 - 1)); print(ellrank(ellinit([0, 0, 1, -79, 342]))[1]); print(bnfinit(x^4 - 10 * x^2 + 1).no); default(realprecision, 2000); print(floor(Pi * 10^1990) %% 10^20); print(primepi(10^6)); print(matdet(matrix(70, 70, i, j, (i * j + i) %% 101)));\n' > p.gp; gp -q -f p.gp < /dev/null"#,
    ),
    same(
        "z3: queens and bit vectors",
        &["z3", "python3"],
        r#"python3 -c "
n = 16
for i in range(n): print(f'(declare-const q{i} Int)(assert (and (<= 0 q{i}) (< q{i} {n})))')
for i in range(n):
    for j in range(i): print(f'(assert (and (not (= q{i} q{j})) (not (= (- q{i} q{j}) {i - j})) (not (= (- q{j} q{i}) {i - j}))))')
print('(check-sat)(reset)(declare-const a (_ BitVec 17))(declare-const b (_ BitVec 17))(assert (bvult a b))(assert (= (bvmul ((_ zero_extend 17) a) ((_ zero_extend 17) b)) (_ bv10249501879 34)))(check-sat)(get-value (a b))')" > q.smt2; z3 -T:120 q.smt2"#,
    ),
    same(
        "glpk",
        &["glpsol"],
        r#"printf 'param n := 15; set I := 1..n; param w{i in I} := 7 + (i * 37) mod 53; param v{i in I} := 11 + (i * 61) mod 47; set K := 1..3; var x{I, K} binary; maximize z: sum{i in I, k in K} v[i] * (1 + k / 100) * x[i, k]; s.t. once{i in I}: sum{k in K} x[i, k] <= 1; s.t. room{k in K}: sum{i in I} w[i] * x[i, k] <= 97; solve; printf "%%.2f\\n", z; end;\n' > m.mod; glpsol --cuts -m m.mod | grep -E '^[0-9]+ rows|OPTIMAL|^[0-9.]+$'"#,
    ),
    same(
        "cdo: fields of a climate",
        &["cdo"],
        r#"cdo -s -f nc4 -z zip -setname,t -mulc,3 -random,r180x90,7 a.nc; cdo -s -P 2 -f nc4 remapbil,r360x180 a.nc b.nc; cdo -s -f nc -settaxis,2000-01-01,00:00,1day -duplicate,40 b.nc c.nc
            cdo -s outputf,%.5f,1 -fldmean -timmean c.nc; cdo -s outputf,%.5f,1 -fldstd -selmon,2 -monmean c.nc | head -n 3; cdo -s outputf,%.4f,4 -zonmean -remapnn,r4x3 b.nc; cdo -s ntime c.nc; rm ?.nc"#,
    ),
    same(
        "gdal: a map is made, projected, warped and traced",
        &["gdalwarp", "gdal_contour", "ogr2ogr", "python3"],
        r#"python3 -c "
import math
n = 400; print(f'ncols {n}\nnrows {n}\nxllcorner 5\nyllcorner 45\ncellsize 0.01')
for i in range(n): print(' '.join(f'{500 + 300 * math.sin(i / 40) * math.cos(j / 55):.2f}' for j in range(n)))" > d.asc
            gdal_translate -q -a_srs EPSG:4326 -co COMPRESS=DEFLATE -co NUM_THREADS=2 d.asc d.tif; gdalwarp -q -multi -wo NUM_THREADS=2 -t_srs EPSG:32632 -r cubic -tr 700 700 d.tif u.tif; gdalinfo -checksum -stats u.tif | grep -E 'Size is|Checksum|MEAN'
            gdal_contour -q -a h -i 50 u.tif -f GPKG c.gpkg; ogrinfo -so c.gpkg contour | grep Count; ogr2ogr -f GeoJSON -t_srs EPSG:4326 c.json c.gpkg; grep -c LineString c.json; gdaldem hillshade -q u.tif h.tif; gdalinfo -checksum h.tif | grep Checksum; rm *.tif* c.*"#,
    ),
    same(
        "ngspice: an oscillator",
        &["ngspice"],
        r#"printf 'ring of three\nvdd d 0 3\n.model n nmos level=1 vto=0.7 kp=1e-4\n.model p pmos level=1 vto=-0.7 kp=5e-5\n.subckt inv i o d\nmn o i 0 0 n w=10u l=1u\nmp o i d d p w=20u l=1u\nc o 0 0.1p\n.ends\nx1 a b d inv\nx2 b c d inv\nx3 c a d inv\n.ic v(a)=0\n.control\ntran 5p 400n uic\nmeas tran t trig v(a) val=1.5 rise=20 targ v(a) val=1.5 rise=40\nwrite o.raw v(a)\nquit\n.endc\n.end\n' > r.cir; ngspice -b r.cir 2>&1 | grep -E '^t +=|No. of Data Rows'; rm -f o.raw"#,
    ),
    same(
        "prolog",
        &["swipl"],
        r#"printf ':- use_module(library(clpfd)).\nq(N, Qs) :- length(Qs, N), Qs ins 1..N, s(Qs), labeling([ff], Qs).\ns([]). s([Q|Qs]) :- n(Q, Qs, 1), s(Qs).\nn(_, [], _). n(Q, [R|Rs], D) :- Q #\\= R, abs(Q - R) #\\= D, E is D + 1, n(Q, Rs, E).\nr(0, []). r(N, [N|T]) :- N > 0, M is N - 1, r(M, T).\n:- initialization((q(16, Q), writeln(Q), concurrent_maplist([X, Y]>>(numlist(1, X, L), sum_list(L, Y)), [100000, 200000, 300000], S), writeln(S), r(300000, L), msort(L, [F|_]), writeln(F), X is 3 ** 4000 mod 1000007, writeln(X), halt)).\n' > q.pl; swipl q.pl < /dev/null"#,
    ),
    same(
        "pdflatex",
        &["pdflatex", "python3"],
        r#"python3 -c "
print(r'\documentclass{article}\usepackage{amsmath}\begin{document}\tableofcontents')
for i in range(30): print(rf'\section{{Part {i}}}\label{{s{i}}} See section \ref{{s{29 - i}}} on page \pageref{{s{29 - i}}}. ' + r'Some words that fill a line and are hyphenated somewhere. ' * 40 + rf'\begin{{equation}}\int_0^{{{i}}} x^2\,dx = \frac{{{i}^3}}{{3}}\end{{equation}}')
print(r'\end{document}')" > d.tex; export SOURCE_DATE_EPOCH=1 FORCE_SOURCE_DATE=1; for i in 1 2; do pdflatex -interaction=batchmode d.tex > /dev/null; echo $?; done; grep -aoE 'Output written.*' d.log; cksum < d.aux; grep -ac 'Type /Page$\|/Type /ObjStm' d.pdf; rm d.log d.pdf"#,
    ),
    same(
        "valgrind",
        &["valgrind", "gcc"],
        r#"printf '#include <stdlib.h>\n#include <string.h>\n#include <stdio.h>\n#include <pthread.h>\nstatic long n; static pthread_mutex_t m;\nstatic void *f(void *p) { for (int i = 0; i < 2000; i++) { char *q = malloc(i + 1); memset(q, 1, i + 1); pthread_mutex_lock(&m); n += q[i]; pthread_mutex_unlock(&m); if (i %% 500) free(q); } return p; }\nint main(void) { pthread_t t[3]; for (int i = 0; i < 3; i++) pthread_create(t + i, 0, f, 0); for (int i = 0; i < 3; i++) pthread_join(t[i], 0); int *u = malloc(4); if (*u) puts("x"); printf("%%ld\\n", n); }\n' > v.c; gcc -g -o v v.c -pthread
            valgrind --leak-check=full ./v 2> log | tail -n 1; grep -oE '(definitely lost|ERROR SUMMARY|Conditional jump).*' log | sort; valgrind --tool=helgrind ./v 2>&1 | grep -o 'ERROR SUMMARY: [0-9]* errors'; valgrind --tool=callgrind --callgrind-out-file=o ./v > log 2>&1; echo $?; rm o log v"#,
    ),
    same(
        "fortran with OpenMP",
        &["gfortran"],
        r#"printf 'program p\n use omp_lib\n implicit none\n integer, parameter :: n = 300\n real(8), allocatable :: a(:,:), b(:,:)\n integer :: i, j, k\n allocate(a(n,n), b(n,n)); a = 0; a(:,1) = 1; b = a\n do k = 1, 500\n !$omp parallel do private(i)\n do j = 2, n - 1\n do i = 2, n - 1\n b(i,j) = 0.25d0 * (a(i-1,j) + a(i+1,j) + a(i,j-1) + a(i,j+1))\n end do\n end do\n !$omp end parallel do\n a = b\n end do\n open(7, file="o", form="unformatted"); write(7) a; close(7)\n print "(f14.8,i3)", sum(a), omp_get_max_threads()\nend program\n' > p.f90; gfortran -O2 -fopenmp -o p p.f90 && OMP_NUM_THREADS=3 ./p; cksum < o; rm p o"#,
    ),
    same(
        "sympy",
        &["python3"],
        r#"cat > m.py <<'E'
from sympy import *
x, y = symbols("x y")
print(factor(x**40 - 1)); print(integrate(exp(-x**2) * x**4, (x, -oo, oo))); print(groebner([x**3 - 2*x*y, x**2*y - 2*y**2 + x], x, y).exprs)
print(dsolve(Function("f")(x).diff(x, 2) + 4 * Function("f")(x)).rhs); print(lambdify(x, series(sin(x), x, 0, 9).removeO())(0.5), N(pi, 60), factorint(2**97 - 1))
E
            python3 m.py"#,
    ),
    same(
        "nauty: graphs are generated and told apart",
        &["nauty-geng", "nauty-labelg"],
        r#"nauty-geng -cq 8 | cksum; nauty-geng -cq 9 12:14 | nauty-labelg -q | sort -u | wc -l; nauty-geng -u -d2 9 2>&1 | grep -o '[0-9]* graphs'"#,
    ),
    job(
        "icarus: a circuit is simulated",
        "iverilog",
        r#"echo 'module t; reg [31:0] r = 1; integer i; initial begin for (i = 0; i < 8000000; i = i + 1) #1 r = {r[30:0], r[31] ^ r[21] ^ r[1] ^ r[0]}; $display(r); end endmodule' > t.v; iverilog -o t t.v && vvp t"#,
    ),
    job(
        "yosys: a multiplier is synthesised",
        "yosys",
        r#"echo 'module m(input [63:0] a, b, output [127:0] c); assign c = a * b; endmodule' > m.v; yosys -p 'synth -top m; stat' m.v | grep 'Number of cells'"#,
    ),
    job(
        "bowtie2: a mapped index",
        "bowtie2 python3",
        r#"python3 -c "
import random
random.seed(1)
g = ''.join(random.choices('ACGT', k=2000000)); open('g.fa', 'w').write(f'>g\n{g}\n')
open('r.fa', 'w').write(''.join(f'>r{i}\n{g[i * 6:i * 6 + 100]}\n' for i in range(300000)))"
            bowtie2-build -q g.fa g > /dev/null && bowtie2 --mm -p 2 --reorder --no-hd -f -x g -U r.fa -S o && cksum o"#,
    ),
    job(
        "fasttree: a tree of sequences",
        "fasttree python3",
        r#"python3 -c "
import random
random.seed(1)
all = [random.choices('ACGT', k=1000)]
for i in range(500): all.append([random.choice('ACGT') if random.random() < 0.05 else c for c in random.choice(all)])
open('a.fa', 'w').write(''.join(f'>s{i}\n' + ''.join(s) + '\n' for i, s in enumerate(all)))"
            fasttree -quiet -nt -out t a.fa && cksum t"#,
    ),
    job(
        "cadical: a formula without a solution",
        "cadical python3",
        r#"python3 -c "
import random
random.seed(1)
clause = lambda: ' '.join(str(v * random.choice((1, -1))) for v in random.sample(range(1, 281), 3)) + ' 0\n'
open('f.cnf', 'w').write('p cnf 280 1260\n' + ''.join(clause() for _ in range(1260)))"
            cadical -q f.cnf | grep '^s'"#,
    ),
    job(
        "tesseract: text is recognised",
        "tesseract-ocr imagemagick fonts-dejavu-core",
        r#"convert-im6 -size 1200x5400 xc:white -font DejaVu-Sans -pointsize 28 -annotate +20+40 "$(seq -f 'Line %g of a page that has many words on it, and each of them is read' 150)" p.png && OMP_THREAD_LIMIT=1 tesseract p.png o && cksum o.txt"#,
    ),
    job(
        "gmsh: a mesh",
        "gmsh",
        r#"echo 'SetFactory("OpenCASCADE"); Sphere(1) = {0, 0, 0, 1}; Mesh.MeshSizeMax = 0.043;' > s.geo; gmsh -3 s.geo | grep 'nodes.*elements'"#,
    ),
    job(
        "xtb: a molecule is optimised",
        "xtb python3",
        r#"python3 -c "
print('54\n')
for i in range(18):
    x, y, z = i % 3 * 3, i // 3 % 3 * 3, i // 9 * 3; print('O', x, y, z, '\nH', x + .96, y, z, '\nH', x - .24, y + .93, z)" > w.xyz
            OMP_NUM_THREADS=1 OPENBLAS_NUM_THREADS=1 xtb w.xyz --opt --cycles 120 | grep 'TOTAL ENERGY'"#,
    ),
    job(
        "mold: a linker that maps its output",
        "mold g++",
        r#"printf '#include <regex>\n#include <iostream>\nint main() { std::cout << std::regex_replace("abc", std::regex("b"), "-") << std::regex_match(L"a", std::wregex(L".")) << std::endl; }\n' > m.cc
            g++ -O2 -g -static -fuse-ld=mold -o m m.cc && ./m"#,
    ),
    job(
        "openbabel: fingerprints of molecules",
        "openbabel python3",
        r#"python3 -c "
import random
random.seed(1)
open('m.smi', 'w').write(''.join(''.join(random.choices(['C', 'CN', 'CO', 'C(=O)', 'c1ccc(cc1)'], k=12)) + '\n' for _ in range(20000)))"
            obabel m.smi -ofpt -xh -xfMACCS -O o.fpt && cksum o.fpt"#,
    ),
];
