# The end of a Slurm allocation records no result, until an item has outlasted two whole ones.
# apt: slurmctld slurmd slurm-client munge
. "$HERE/servers/slurm.sh"
. "$HERE/worker/cluster.sh"
allocate() { sbatch --parsable -o slurm-%j.log -c 4 "$@" --wrap 'srun phalanx worker --join-file token --as-me --resources cores=4'; }

phalanx batch run -d --name unfit --timeout 2h -- touch ::: unfit
phalanx batch run -d --name long --range 1..4 -- sh -c '[ $1 -lt 3 ] || trap "exit 0" TERM; sleep $0 & wait $!' 999 {}
for _ in 1 2 3 4; do
    job=$(allocate -t 60)
    await 60 runs 4 || fail "the items did not start"
    scancel "$job"
    await 30 is_forgotten 'n[12]-' || fail "a cancelled worker is remembered"
done
allocate -t 1 --wait || fail "the worker did not leave before its time limit"
has long '.succeeded + .failed == 0' || fail "an interrupted item has a result"
allocate -t 1 --wait
has long '.failed == 4' && phalanx batch describe long | grep 'two whole allocations' || fail "the items did not fail"
[ ! -e unfit ] || fail "an item started although its timeout did not fit"
runs 0 && [ -z "$(ls -A "$TMPDIR")" ] || fail "processes or files remain"
