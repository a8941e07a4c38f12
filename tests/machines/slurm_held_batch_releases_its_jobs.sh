# A batch whose results fill the control node's disk says so, gives up its Slurm job, and continues once there is space.
# apt: slurmctld slurmd slurm-client munge
. "$HERE/slurm/login_node.sh"
mkdir small && mount -t tmpfs -o size=100m,uid=4242,mode=700 small small
start_control --slurm '--time 30 -c 2' --max-workers 1 --data-dir small
kill_control
sed -i 's/^idle = .*/idle = "10s"/' .config/phalanx/control.toml
start_control

px batch run --name large --range 1..24 --stdout {}.bin --out large -- sh -c 'head -c 5000000 /dev/urandom' \
    > "$TOP/batch.log" 2>&1 &
BATCH=$!
await 120 grep 'held until there is space' "$TOP/batch.log" || fail "the command does not say why it waits"
await 60 has_jobs 0 || fail "the job keeps running"
prints 'space' px batch describe large || fail "the reason is gone: $(px batch describe large)"

mount -o remount,size=600m small
wait $BATCH && [ "$(ls large | wc -l)" = 24 ] || fail "the batch"
