# Writes a random genome, the reads of each named sample, and a sample sheet to data/. The seeds are fixed, so naming one
# more sample leaves the earlier files as they are. wgsim comes with samtools.
set -eu
mkdir -p data
cd data
awk 'BEGIN {
    srand(1)
    for (chromosome = 1; chromosome <= 2; chromosome++) {
        print ">chr" chromosome
        for (at = 1; at <= 6000; at++) printf "%s%s", substr("ACGT", int(rand() * 4) + 1, 1), at % 60 ? "" : "\n"
    }
}' >ref.fa
echo sample,r1,r2 >samples.csv
seed=0
for sample; do
    seed=$((seed + 1))
    wgsim -S $seed -N 1200 -1 100 -2 100 -e 0.002 -r 0.002 ref.fa "${sample}_1.fq" "${sample}_2.fq" >"$sample.truth"
    echo "$sample,${sample}_1.fq,${sample}_2.fq" >>samples.csv
done
