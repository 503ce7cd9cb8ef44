//! Programs that compute: numerical libraries, bioinformatics, simulation, and pools of workers.

use super::{Program, job};

pub(super) const COMPUTING: &[Program] = &[
    job(
        "numpy",
        "python3-numpy libopenblas0-pthread",
        r#"cat > m.py <<'E'
import numpy as np
r = np.random.default_rng(1); a = r.normal(size=(4000, 4000)); b = a @ a.T + 4000 * np.eye(4000)
print(f"{np.linalg.slogdet(b)[1]:.6f} {np.linalg.eigvalsh(b)[-1]:.6f} {np.linalg.norm(np.linalg.solve(b, a)):.6f}")
print(f"{abs(np.fft.fft2(a)).sum():.4f} {np.sort(r.integers(0, 10**9, 3_000_000))[::500_000].tolist()}")
m = np.memmap("f", dtype="f8", mode="w+", shape=(1000, 100)); m[:] = a.ravel()[:100_000].reshape(1000, 100); m.flush(); del m
np.save("g.npy", a); print(f"{np.memmap('f', dtype='f8', mode='r').sum():.6f} {np.load('g.npy', mmap_mode='r')[3, 4]:.6f}")
E
            python3 m.py"#,
    ),
    job(
        "scipy",
        "python3-scipy",
        r#"cat > m.py <<'E'
import numpy as np
from scipy import integrate, linalg, optimize, signal, sparse, stats
from scipy.sparse import linalg as sl
r = optimize.minimize(optimize.rosen, np.full(12, 1.3), method="BFGS", options={"gtol": 1e-8}); print(np.round(r.x, 4).tolist())
s = integrate.solve_ivp(lambda t, y: [y[1], (1 - y[0] ** 2) * y[1] - y[0]], (0, 40), [2, 0], rtol=1e-8); print(f"{s.y[0, -1]:.5f}")
n = 700; l = sparse.diags([-1, 2, -1], [-1, 0, 1], shape=(n, n)); a = sparse.kronsum(l, l).tocsc(); x = sl.spsolve(a, np.ones(n * n)); print(f"{x.max():.5f}")
print(f"{linalg.expm(np.eye(200) * 0.1).trace():.6f} {signal.fftconvolve(np.ones(10**6), np.ones(1000)).max():.3f} {stats.norm.cdf(1.5):.8f}")
E
            python3 m.py"#,
    ),
    job(
        "pandas",
        "python3-pandas",
        r#"cat > m.py <<'E'
import numpy as np, pandas as pd
r = np.random.default_rng(2); n = 8_000_000
d = pd.DataFrame({"k": r.integers(0, 50, n), "v": r.integers(0, 1000, n), "t": pd.date_range("2020-01-01", periods=n, freq="min")})
print(d.groupby("k").v.agg(["sum", "count"]).head(3).to_string()); print(d.set_index("t").v.resample("30D").sum().head(3).to_string())
d.head(2_500_000).to_csv("f.csv", index=False); e = pd.read_csv("f.csv", parse_dates=["t"]); print(len(e), e.v.sum(), e.merge(d.head(100), on="t").shape)
E
            python3 m.py"#,
    ),
    job(
        "scikit-learn: a forest and a grid search on two workers",
        "python3-sklearn",
        r#"cat > m.py <<'E'
from sklearn.datasets import make_classification
from sklearn.ensemble import RandomForestClassifier
from sklearn.model_selection import GridSearchCV
from sklearn.svm import SVC
x, y = make_classification(7000, 20, random_state=1)
print(RandomForestClassifier(80, n_jobs=2, random_state=1).fit(x, y).score(x, y))
g = GridSearchCV(SVC(), {"C": [0.1, 1, 10], "gamma": [0.01, 0.1]}, n_jobs=2, cv=3).fit(x, y); print(g.best_params_, round(g.best_score_, 6))
E
            python3 m.py"#,
    ),
    job(
        "joblib: workers that share an array",
        "python3-joblib python3-numpy",
        r#"cat > m.py <<'E'
import numpy as np
from joblib import Memory, Parallel, delayed
def part(a, i): return max(round(float(np.sin(a[i::8] * k).sum()), 3) for k in range(400))
def root(n): return n ** 0.5
if __name__ == "__main__":
    a = np.arange(2_000_000, dtype="f8")
    print(Parallel(n_jobs=2)(delayed(part)(a, i) for i in range(8)))
    print(sum(Parallel(n_jobs=2, backend="multiprocessing")(delayed(root)(n * n) for n in range(500))))
    f = Memory("cache", verbose=0).cache(root); print(f(49), f(49))
E
            python3 m.py; rm -rf cache"#,
    ),
    job(
        "multiprocessing: pool, queue, lock, shared values",
        "python3",
        r#"cat > m.py <<'E'
import multiprocessing as mp
from multiprocessing import shared_memory
def work(n):
    s = n
    for _ in range(12_000_000): s = (s * 1103515245 + 12345) % 2147483648
    return s
def count(v, l, a, q, e):
    for i in range(300):
        with l: v.value += 1
        with a.get_lock(): a[i % 4] += 1
    e.wait(); q.put(v.value >= 300)
def fill(name, at):
    s = shared_memory.SharedMemory(name)
    for i in range(at, 200_000, 2): s.buf[i] = i % 251
    s.close()
if __name__ == "__main__":
    with mp.Pool(3) as p: print(sum(p.map(work, range(12))), list(p.imap(abs, range(-5, 0))), p.apply_async(work, (3,)).get())
    v, l, a, q, e = mp.Value("i", 0, lock=False), mp.Lock(), mp.Array("i", 4), mp.Queue(), mp.Event()
    w = [mp.Process(target=count, args=(v, l, a, q, e)) for _ in range(3)]
    for p in w: p.start()
    e.set(); print([q.get() for _ in w]); [p.join() for p in w]; print(v.value, a[:], [p.exitcode for p in w])
    s = shared_memory.SharedMemory(create=True, size=200_000); w = [mp.Process(target=fill, args=(s.name, i)) for i in (0, 1)]
    for p in w: p.start()
    for p in w: p.join()
    print(sum(s.buf[:200_000])); s.close(); s.unlink()
E
            python3 m.py"#,
    ),
    job(
        "concurrent.futures: processes that are forked and spawned",
        "python3",
        r#"cat > m.py <<'E'
import multiprocessing as mp
from concurrent.futures import ProcessPoolExecutor, as_completed
def work(n): return sum(i * i % 7 for i in range(n * 1_500_000))
if __name__ == "__main__":
    for way in "fork", "spawn", "forkserver":
        with ProcessPoolExecutor(2, mp_context=mp.get_context(way)) as p:
            print(way, list(p.map(work, range(10))), sorted(f.result() for f in as_completed([p.submit(work, 3), p.submit(work, 2)])))
E
            python3 m.py"#,
    ),
    job(
        "pytorch: a network is trained",
        "python3-torch",
        r#"cat > m.py <<'E'
import torch
torch.manual_seed(1); torch.set_num_threads(1)
x = torch.randn(1000, 10); y = (x[:, :2].prod(1) > 0).float().unsqueeze(1)
net = torch.nn.Sequential(torch.nn.Linear(10, 64), torch.nn.ReLU(), torch.nn.Linear(64, 64), torch.nn.ReLU(), torch.nn.Linear(64, 1))
best = torch.optim.Adam(net.parameters(), 0.01); loss = torch.nn.BCEWithLogitsLoss()
for _ in range(8000): best.zero_grad(); now = loss(net(x), y); now.backward(); best.step()
torch.save(net.state_dict(), "f"); net.load_state_dict(torch.load("f"))
print(now.item() < 0.3, f"{((net(x) > 0) == (y > 0)).float().mean().item():.1f}")
E
            python3 m.py"#,
    ),
    job(
        "R: a model, matrices, two workers",
        "r-base-core",
        r#"cat > m.R <<'E'
set.seed(1); n <- 500; a <- matrix(rnorm(n * n), n); print(signif(sum(solve(crossprod(a) + diag(n))), 6))
d <- data.frame(x = 1:1000, y = 3 * (1:1000) + rnorm(1000)); print(round(coef(lm(y ~ x, d)), 4)); print(round(optimize(function(x) (x - 2)^2, c(0, 5))$minimum, 4))
library(parallel); print(unlist(mclapply(1:8, function(i) { s <- 0; for (k in seq_len(i * 1.5e6)) s <- s + sqrt(k); s %/% 1 }, mc.cores = 2)))
cl <- makeCluster(2); print(sum(parSapply(cl, 1:100, function(x) x^2))); stopCluster(cl); saveRDS(d, "f"); print(dim(readRDS("f")))
E
            Rscript m.R"#,
    ),
    job(
        "octave",
        "octave",
        r#"cat > m.m <<'E'
a = reshape(mod(1:360000, 997), 600, 600) + 600 * eye(600); printf("%.5g %.5g\n", norm(inv(a)), max(abs(eig(a))));
[t, y] = ode45(@(t, y) [y(2); -y(1)], [0 20], [1; 0]); printf("%.3f\n", y(end, 1)); printf("%d\n", sum(primes(200000)));
s = 0; for i = 1:3000000, s = mod(s * 31 + i, 1000003); end, disp(s); save("-binary", "f", "a"); load("f"); disp(size(a)); delete("f"); [e, o] = system("echo shell"); printf("%d %s", e, o);
E
            octave-cli --norc m.m"#,
    ),
    job(
        "gromacs: water",
        "gromacs",
        r#"mkdir w; cd w; export GMX_MAXBACKUP=-1 OMP_NUM_THREADS=2; printf '#include "oplsaa.ff/forcefield.itp"\n#include "oplsaa.ff/spce.itp"\n[ system ]\nwater\n[ molecules ]\n' > t.top; gmx -quiet solvate -cs spc216 -box 2.2 2.2 2.2 -o a.gro -p t.top > log 2>&1; tail -n 1 t.top
            printf 'integrator = md\nnsteps = 9000\ndt = 0.002\nnstenergy = 100\nnstxout = 100\ncoulombtype = PME\nrcoulomb = 0.9\nrvdw = 0.9\nconstraints = h-bonds\ngen-vel = yes\ngen-seed = 1\ntcoupl = v-rescale\ntc-grps = System\ntau-t = 0.1\nref-t = 300\nld-seed = 1\n' > m.mdp
            gmx -quiet grompp -f m.mdp -c a.gro -p t.top -o r.tpr -maxwarn 3 > log 2>&1; echo $?; gmx -quiet mdrun -s r.tpr -deffnm r -ntmpi 1 -ntomp 2 -pin off > log 2>&1; echo $?; grep -c 'Finished mdrun' r.log; gmx -quiet check -f r.trr 2>&1 | grep -E '^Coords'; cd ..; rm -r w"#,
    ),
    job(
        "blast: a database and a search by two threads",
        "ncbi-blast+ python3",
        r#"mkdir w; cd w; python3 -c "
import random
random.seed(1); g = [''.join(random.choices('ACGT', k=4000)) for _ in range(200)]
open('d.fa', 'w').write(''.join(f'>s{i}\n{s}\n' for i, s in enumerate(g))); open('q.fa', 'w').write(''.join(f'>q{i}\n{g[i % 200][i:i + 500]}\n' for i in range(1500)))"
            makeblastdb -in d.fa -dbtype nucl -parse_seqids -out d | grep -c added; blastn -task blastn -word_size 7 -num_threads 2 -db d -query q.fa -outfmt '6 qseqid sseqid length pident sstart' -evalue 1e-20; blastdbcmd -db d -entry s3 -range 1-20 | tail -n 1; cd ..; rm -r w"#,
    ),
    job(
        "mafft, hmmer",
        "mafft hmmer python3",
        r#"python3 -c "
import random
random.seed(3); a = 'ACDEFGHIKLMNPQRSTVWY'; s = random.choices(a, k=180)
def change(): return ''.join(random.choice(a) if random.random() < 0.2 else c for c in s if random.random() > 0.03)
open('f.fa', 'w').write(''.join(f'>p{i}\n{change()}\n' for i in range(24))); open('d.fa', 'w').write(''.join(f'>d{i}\n' + (change() if i % 20 == 0 else ''.join(random.choices(a, k=200))) + '\n' for i in range(12000)))"
            mafft --quiet --thread 2 --auto f.fa > a.fa; grep -c '>' a.fa; hmmbuild --cpu 2 m.hmm a.fa > log; echo $?; hmmsearch --cpu 2 --max -E 1e-10 --tblout t m.hmm d.fa > /dev/null; grep -v '^#' t | awk '{print $1}' | sort | tr '\n' ' '; rm m.hmm log t"#,
    ),
    job(
        "bwa, minimap2, samtools",
        "bwa minimap2 samtools python3",
        r#"mkdir w; cd w; python3 -c "
import random
random.seed(2); g = ''.join(random.choices('ACGT', k=300000)); open('g.fa', 'w').write(f'>g\n{g}\n')
with open('r.fq', 'w') as f:
    for i in range(220000):
        p = random.randrange(len(g) - 150); f.write(f'@r{i}\n{g[p:p + 150]}\n+\n' + 'I' * 150 + '\n')"
            bwa index g.fa 2> /dev/null; bwa mem -t 2 g.fa r.fq 2> /dev/null | samtools sort -@ 2 -o b.bam - 2> /dev/null; samtools index b.bam; samtools flagstat b.bam | head -n 1; samtools depth b.bam | awk '{ s += $3 } END { print s }'; minimap2 -t 2 -ax sr g.fa r.fq 2> /dev/null | samtools view -c -F 4 -; samtools view b.bam g:1000-1100 | wc -l; cd ..; rm -r w"#,
    ),
    job(
        "cbc",
        "coinor-cbc python3",
        r#"python3 -c "
import random
random.seed(4); n = 170; c = [random.randint(10, 99) for _ in range(n)]
print('Maximize\n o: ' + ' + '.join(f'{v} x{i}' for i, v in enumerate(c)) + '\nSubject To')
for k in range(10): print(f' c{k}: ' + ' + '.join(f'{random.randint(5, 60)} x{i}' for i in range(n)) + ' <= 700')
print('Binary\n ' + ' '.join(f'x{i}' for i in range(n)) + '\nEnd')" > m.lp; cbc m.lp threads 2 solve solu s > log; head -n 1 s; rm log"#,
    ),
    job(
        "Open MPI",
        "openmpi-bin libopenmpi-dev gcc",
        r#"cat > m.c <<'E'
#include <mpi.h>
#include <stdio.h>
int main(int c, char **v) {
    int r, n; MPI_Init(&c, &v); MPI_Comm_rank(MPI_COMM_WORLD, &r); MPI_Comm_size(MPI_COMM_WORLD, &n);
    double s = 0, all; for (long i = r; i < 3000000000; i += n) s += 4 / (1 + (i + .5) / 3e9 * ((i + .5) / 3e9)) / 3e9;
    MPI_Allreduce(&s, &all, 1, MPI_DOUBLE, MPI_SUM, MPI_COMM_WORLD); static int big[300000]; if (r == 0) for (int i = 0; i < 300000; i++) big[i] = i % 7;
    MPI_Bcast(big, 300000, MPI_INT, 0, MPI_COMM_WORLD); long t = 0; for (int i = 0; i < 300000; i++) t += big[i]; long u; MPI_Reduce(&t, &u, 1, MPI_LONG, MPI_SUM, 0, MPI_COMM_WORLD);
    if (r == 0) printf("%d %.8f %ld\n", n, all, u); MPI_Finalize();
}
E
            export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1; mpicc.openmpi -O1 -o m m.c || exit; mpirun.openmpi --oversubscribe --mca btl self,vader -np 3 ./m; echo $?"#,
    ),
    job(
        "MPICH",
        "mpich libmpich-dev gcc",
        r#"cat > m.c <<'E'
#include <mpi.h>
#include <stdio.h>
int main(int c, char **v) {
    int r, n; MPI_Init(&c, &v); MPI_Comm_rank(MPI_COMM_WORLD, &r); MPI_Comm_size(MPI_COMM_WORLD, &n); long s = 0, all = 0;
    for (int k = 0; k < 300; k++) { for (volatile int i = 0; i < 50000000; i++); s += r * k; int t = r; MPI_Sendrecv_replace(&t, 1, MPI_INT, (r + 1) % n, 0, (r + n - 1) % n, 0, MPI_COMM_WORLD, MPI_STATUS_IGNORE); s += t; MPI_Barrier(MPI_COMM_WORLD); }
    MPI_Reduce(&s, &all, 1, MPI_LONG, MPI_SUM, 0, MPI_COMM_WORLD); if (r == 0) printf("%d %ld\n", n, all); MPI_Finalize();
}
E
            mpicc.mpich -O1 -o m m.c || exit; mpirun.mpich -np 2 ./m; echo $?"#,
    ),
    job(
        "lammps: a melt on two processes",
        "lammps openmpi-bin",
        r#"printf 'units lj\nlattice fcc 0.8442\nregion b block 0 8 0 8 0 8\ncreate_box 1 b\ncreate_atoms 1 box\nmass 1 1.0\nvelocity all create 1.44 87287 loop geom\npair_style lj/cut 2.5\npair_coeff 1 1 1.0 1.0 2.5\nneighbor 0.3 bin\nfix 1 all nve\nthermo 3000\nrun 9000\n' > in.melt
            export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1 OMP_NUM_THREADS=1; mpirun.openmpi --oversubscribe -np 2 lmp -in in.melt -log none > log; echo $?; grep -E '^ +[0-9]+ +[0-9.]+ +-' log; rm log"#,
    ),
    job(
        "povray",
        "povray",
        r#"printf '#version 3.7;\nglobal_settings { assumed_gamma 1.0 }\ncamera { location <0, 2, -6> look_at 0 }\nlight_source { <5, 9, -5> rgb 1 }\nplane { y, -1 pigment { checker rgb 1 rgb 0.2 } finish { reflection 0.3 } }\n#declare I = 0;\n#while (I < 12) sphere { <sin(I) * 2, cos(I * 2) * 0.5, cos(I) * 2>, 0.6 pigment { rgb <I / 12, 0.5, 1> } finish { reflection 0.4 phong 1 } } #declare I = I + 1; #end\n' > s.pov
            povray s.pov +W2400 +H1800 +A0.2 +WT2 -D +FP +Oo.ppm > log 2>&1; echo $?; grep -av '^#' o.ppm | cksum; rm log o.ppm"#,
    ),
    job(
        "java: the compiler, a parallel stream, a mapped file",
        "openjdk-17-jdk-headless",
        r#"cat > M.java <<'E'
import java.util.concurrent.*; import java.util.stream.*; import java.nio.*; import java.nio.channels.*; import java.nio.file.*;
public class M { public static void main(String[] a) throws Exception {
  System.out.println(LongStream.range(1, 1_600_000_000L).parallel().filter(n -> Long.bitCount(n * n) % 3 == 0).count());
  ExecutorService e = Executors.newFixedThreadPool(3); long s = 0; for (Future<Integer> f : e.invokeAll(IntStream.range(0, 50).mapToObj(i -> (Callable<Integer>) () -> i * i).toList())) s += f.get(); e.shutdown(); System.out.println(s);
  try (FileChannel c = FileChannel.open(Path.of("f"), StandardOpenOption.CREATE, StandardOpenOption.READ, StandardOpenOption.WRITE)) { MappedByteBuffer m = c.map(FileChannel.MapMode.READ_WRITE, 0, 100_000); for (int i = 0; i < 25_000; i++) m.putInt(i); m.force(); }
  System.out.println(Files.readAllBytes(Path.of("f")).length);
} }
E
            javac M.java && java -Xmx128m M; cksum < f"#,
    ),
    job(
        "node: WebAssembly and worker threads",
        "nodejs",
        r#"cat > m.js <<'E'
const { Worker, isMainThread, workerData, parentPort } = require("worker_threads");
// A function from i32 to i32: local.get 0, i32.const 3, i32.mul.
const code = new Uint8Array([0, 97, 115, 109, 1, 0, 0, 0, 1, 6, 1, 96, 1, 127, 1, 127, 3, 2, 1, 0, 7, 5, 1, 1, 116, 0, 0, 10, 9, 1, 7, 0, 32, 0, 65, 3, 108, 11]);
const times3 = new WebAssembly.Instance(new WebAssembly.Module(code)).exports.t;
if (isMainThread) {
  const shared = new Int32Array(new SharedArrayBuffer(8)); let left = 3;
  for (let i = 1; i <= 3; i++) new Worker(__filename, { workerData: [i, shared] }).on("message", (m) => { Atomics.add(shared, 0, m); if (--left === 0) console.log(shared[0], shared[1]); });
} else {
  const [i, shared] = workerData; let t = 0;
  for (let k = 0; k < 50000; k++) Atomics.add(shared, 1, 1);
  for (let k = 0; k < 8e8; k++) t = (t + times3(k & 1023)) % 1000003;
  parentPort.postMessage(t * i);
}
E
            node m.js"#,
    ),
    job(
        "gcc with link-time optimisation, make -j",
        "gcc make",
        r#"for i in $(seq 12); do printf '#include <stdio.h>\n#include <stdlib.h>\n#include <string.h>\nint f%d(int x) { int s = 0; for (int i = 0; i < x; i++) { %s } return s; }\n' $i "$(seq -f "s += (s + i + $i) %% %g; if (s & 64) s ^= rand() & 7;" 2 400)" > f$i.c; done
            (for i in $(seq 12); do echo "int f$i(int);"; done; echo '#include <stdio.h>'; echo 'int main(void) { int s = 0;'; for i in $(seq 12); do echo "s += f$i(100);"; done; echo 'printf("%d\n", s); }') > m.c
            printf 'CFLAGS = -O2 -flto\nm: $(patsubst %%.c,%%.o,$(wildcard *.c))\n\tgcc -O2 -flto=2 -o $@ $^\n' > Makefile; make -s -j3 && ./m; make -s -j3; ls *.o | wc -l; rm m *.o"#,
    ),
    job(
        "pytest -n 2",
        "python3-pytest-xdist",
        r#"printf 'import time, pytest\n@pytest.mark.parametrize("n", range(30))\ndef test_n(n, tmp_path):\n    (tmp_path / "f").write_text(str(n)); assert sum(range(n * 2_000_000)) >= 0\ndef test_bad():\n    assert 1 == 2\n' > test_a.py; PYTHONDONTWRITEBYTECODE=1 python3 -m pytest -q -n 2 -p no:cacheprovider test_a.py 2>&1 | grep -oE '[0-9]+ failed, [0-9]+ passed'"#,
    ),
    job(
        "snakemake",
        "snakemake",
        r#"printf 'rule all:\n    input: "sum"\nrule part:\n    output: "p{n}"\n    shell: "seq {wildcards.n}00000 | xz -9e | cksum > {output}"\nrule sum:\n    input: expand("p{n}", n=range(1, 7))\n    output: "sum"\n    shell: "cat {input} > {output}"\n' > Snakefile; snakemake -q -j 2 > log 2>&1; echo $?; cat sum; snakemake -j 2 2>&1 | grep -c 'Nothing to be done'; rm -rf .snakemake log"#,
    ),
    job(
        "jupyter nbconvert --execute",
        "jupyter-nbconvert python3-ipykernel",
        r#"cat > m.py <<'E'
import json, sys
def cell(source): return dict(cell_type="code", execution_count=None, metadata={}, outputs=[], source=source)
if sys.argv[1] == "make":
    cells = [cell("x = sum(range(4 * 10**8))"), cell("import subprocess; print(x, subprocess.check_output(['echo', 'shell']))")]
    json.dump(dict(cells=cells, metadata=dict(kernelspec=dict(name="python3", display_name="p", language="python")), nbformat=4, nbformat_minor=4), open("n.ipynb", "w"))
else:
    print(json.load(open("o.ipynb"))["cells"][1]["outputs"][0]["text"])
E
            python3 m.py make; jupyter-nbconvert --to notebook --execute n.ipynb --output o 2> /dev/null; python3 m.py show; rm o.ipynb"#,
    ),
    job(
        "postgresql: initdb, pgbench",
        "postgresql-15",
        r#"b=$(ls -d /usr/lib/postgresql/*/bin | tail -n 1); u=; mkdir p; if [ $(id -u) = 0 ]; then chown nobody p; chmod 755 . ..; u='setpriv --reuid=nobody --regid=nogroup --clear-groups'; fi; cd p
            $u $b/initdb -D d -A trust -U u --no-sync > /dev/null 2>&1; echo $?; $u $b/pg_ctl -D d -w -s -l $PWD/d/l -o "-k $PWD -c listen_addresses= -c shared_buffers=16MB -c fsync=off" start; echo $?
            $u $b/pgbench -h $PWD -U u -i -s 1 -q postgres > /dev/null 2>&1; $u $b/pgbench -h $PWD -U u -c 4 -j 2 -t 50 postgres 2> /dev/null | grep 'actually processed'; $u psql -h $PWD -U u postgres -Atc 'select count(*), (select sum(abalance) from pgbench_accounts) = sum(delta) from pgbench_history' -c 'select count(*) from generate_series(1, 4000) a, generate_series(1, 1000) b where md5((a * b)::text) < md5(a::text)'
            $u $b/pg_ctl -D d -w -s -m fast stop; echo $?; cd ..; rm -r p"#,
    ),
];
