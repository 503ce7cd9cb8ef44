# Reads are aligned to a genome, sorted and indexed.
prepare() {
    packages minimap2 samtools
    venv snakemake
    venv/bin/python - << 'END'
import random
random.seed(1)
genome = "".join(random.choices("ACGT", k=1_000_000))
with open("genome.fa", "w") as file:
    print(">genome", genome, sep="\n", file=file)
for sample in range(18):
    with open(f"{sample}.fasta", "w") as file:
        for start in random.sample(range(997_000), 600):
            print(f">{start}", genome[start : start + 3000].replace("ACG", "AG"), sep="\n", file=file)
END
    cat > Snakefile << 'END'
rule all:
    input: expand("out/{sample}.bam", sample=range(18))
rule align:
    input: "genome.fa", "{sample}.fasta"
    output: "out/{sample}.bam"
    shell: "minimap2 -t {threads} -a {input} | samtools sort -o {output} && samtools index {output}"
END
}
clean() { rm -rf out .snakemake; }
run() { "$@" venv/bin/snakemake --cores all; }
result() { cat out/* | cksum; }
