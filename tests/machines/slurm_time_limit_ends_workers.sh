# A worker leaves before its time limit, and is replaced. An item that outlasts two allocations fails.
# apt: slurmctld slurmd slurm-client munge
. "$HERE/slurm/login_node.sh"
start_control --slurm '--time 1 -c 1' --max-workers 1
px batch run --range 1..1 -- sh -c 'echo $SLURM_JOB_ID >> ~/jobs; sleep 600' sh {} > "$TOP/batch.log" 2>&1
[ $? = 1 ] && [ "$(sort -u jobs | wc -l)" = 2 ] || fail "the item ran in the jobs $(cat jobs)"
await 30 has_jobs 2 -t COMPLETED || fail "$(squeue -t all)"
