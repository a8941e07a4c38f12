# Without --mem, the memory of a kind is unknown. A batch that its smallest kind cannot run gets the next one. The job of a
# kind that was removed from the configuration is reported.
# apt: slurmctld slurmd slurm-client munge
. "$HERE/slurm/login_node.sh"
start_control --slurm '-p main -t 30 -c 1' --max-workers 2
kill_control
cp .config/phalanx/control.toml first.toml
cat >> .config/phalanx/control.toml <<'END'

[provision.kinds.large]
slurm.options = "-p main -c 3 -t 30"

[provision.kinds.queued]
slurm.options = "-p busy -c 4 -t 30"
labels = "queued"
END
start_control
as_tester timeout 120 phalanx batch run --memory 1GiB --range 1..1 -- echo {} > "$TOP/batch.log" 2>&1 || fail "the larger kind"

px batch run -d --name queued --where queued --range 1..1 -- echo {} >> "$TOP/batch.log" 2>&1 || fail "the queued batch"
await 30 has_jobs 1 -p busy || fail "the queued kind"
kill_control
cat first.toml > .config/phalanx/control.toml
start_control
await 30 prints 'its kind was removed' px doctor || fail "no finding: $(px doctor)"
