# Corrected options replace pending jobs, a missing program may appear later, and a batch stays where it was submitted.
# apt: slurmctld slurmd slurm-client munge
. "$HERE/slurm/login_node.sh"
start_control --slurm '--time 30 -c 2 -p busy' --max-workers 1
as_tester mkdir project && cd project
refuses 'sim was not found' batch run --range 1..2 -- ./sim {}
px batch run -d --name b --range 1..2 -- "$PWD/sim" {} > "$TOP/batch.log" 2>&1 || fail "the submission"
await 60 has_jobs 1 || fail "no job"

cd "$HOME"
kill_control
as_tester sed -i 's/-p busy/-p main/' .config/phalanx/control.toml
start_control
await 60 prints 'sim was not found' px batch describe b || fail "no worker: $(squeue)"
printf '#!/bin/sh\ntouch result$1\n' > sim && chmod 755 sim && mv sim project
await 30 test -e project/result2 || fail "the batch: $(px batch describe b)"
prints "^$HOME/project\$" px batch run --cwd project --range 1..1 -- sh -c pwd || fail "a relative directory"
prints phalanx-items px batch run --cache --range 1..1 -- sh -c pwd || fail "a cached item has no fresh directory"

kill "$(cat control.pid)" && wait $CONTROL
as_tester sh -c "$(grep -o 'scancel .*)' "$TOP/control.log")"
await 60 has_jobs 0 || fail "the logged command has left jobs"
