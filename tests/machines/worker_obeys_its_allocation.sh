# The end of a Slurm allocation records no result, until an item has outlasted two whole ones.
# apt: slurmctld slurmd slurm-client munge
. "$HERE/servers/slurm.sh"
. "$HERE/worker/cluster.sh"
allocate() { sbatch --parsable -o slurm-%j.log -c 4 "$@" --wrap 'srun phalanx worker --join-file token --as-me --resources cores=4'; }
submit() { phalanx batch run -d --name "$1" --range 1..4 -- sh -c '[ $1 -lt 3 ] || trap "exit 0" TERM; sleep $0 & wait $!' 999 {}; }

# preempt COUNT: cancels a new allocation once it runs that many items.
preempt() {
    job=$(allocate -t 60)
    await 60 runs "$1" || fail "the allocation does not run $1 items"
    scancel "$job"
    await 30 is_forgotten 'n[12]-' || fail "a cancelled worker is remembered"
}

phalanx batch run -d --name unfit --timeout 2h -- touch ::: unfit
submit preempted
# After three interruptions, the scheduler halves the number of items that run together.
for count in 4 4 4 2; do preempt $count; done
has preempted '.succeeded + .failed == 0' || fail "a preempted item has a result"
phalanx batch cancel preempted

submit long
preempt 4
allocate -t 1 --wait || fail "the worker did not leave before its time limit"
has long '.succeeded + .failed == 0' || fail "an interrupted item has a result"
allocate -t 1 --wait
has long '.failed == 4' && phalanx batch describe long | grep 'two whole allocations' || fail "the items did not fail"
[ ! -e unfit ] || fail "an item started although its timeout did not fit"
runs 0 && [ -z "$(ls -A "$TMPDIR")" ] || fail "processes or files remain"
