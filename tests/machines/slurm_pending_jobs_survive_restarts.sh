# Pending jobs keep their places while the control node restarts and squeue fails. They are cancelled when no item waits.
# apt: slurmctld slurmd slurm-client munge
. "$HERE/slurm/login_node.sh"
start_control --slurm '--time 4:00:00 -c 4 -p busy' --max-workers 20
px batch run -d --name b --range 1..100 -- echo {} > "$TOP/batch.log" 2>&1 || fail "the submission"
await 60 prints PartitionDown px batch describe b || fail "no reason: $(px batch describe b)"
has_jobs 4 || fail "$(squeue)"
pending=$(job_ids)

kill_control
printf '#!/bin/sh\necho Socket timed out >&2; exit 1\n' > "$TOP/bin/squeue" && chmod +x "$TOP/bin/squeue"
start_control
await 60 prints 'Socket timed out' px status || fail "no notice"
rm "$TOP/bin/squeue"
await 60 prints PartitionDown px batch describe b || fail "no reason after the restart"
[ "$(job_ids -t all)" = "$pending" ] || fail "the jobs have changed: $(squeue -t all)"

# Two jobs start while the control node is down.
kill_control
scontrol update PartitionName=busy State=UP
await 60 has_jobs 2 -t RUNNING || give_up "the jobs"
start_control
px batch wait b >> "$TOP/batch.log" 2>&1 || fail "the batch"
await 90 has_jobs 0 -t PENDING || fail "pending jobs remain: $(squeue)"
[ "$(job_ids)" = "$(echo "$pending" | head -n 2)" ] || fail "the first jobs have ended: $(squeue -t all)"
