# 500 items run across allocations, of which one times out and one is cancelled. Every output is complete, and no
# allocation remains.
# apt: slurmctld slurmd slurm-client munge
. "$HERE/slurm/login_node.sh"
export PHALANX_PROVISION_IDLE=5s
start_control --slurm '--time 9 -c 4' --max-workers 2

# Even items exit with 0 on SIGTERM. The first two allocations to get an item above 50 hold theirs until they end.
cat > item <<'END'
[ $(($1 % 2)) = 1 ] || trap 'exit 0' TERM
echo "half $1"
if [ $1 -gt 50 ] && [ ! -e ~/released ]; then echo $SLURM_JOB_ID >> ~/held; sleep 600 & wait $!; fi
echo $SLURM_JOB_ID >> ~/finished
echo "whole $1"
END
px batch run --retries 0 --range 1..500 --stdout {}.txt --out out -- sh "$HOME/item" {} > "$TOP/batch.log" 2>&1 &
batch=$!
both_hold() { [ "$(sort -u held | wc -l)" = 2 ]; }
await 120 both_hold || fail "two allocations do not run items"
touch released
set -- $(sort -u held)

token=$(cat .local/state/phalanx/control/slurm/join-token) || fail "no token"
{ cat /proc/[0-9]*/cmdline /proc/[0-9]*/environ; scontrol -d show job; scontrol write batch_script $1 -; } > visible 2>&1
! grep -qF "$token" visible || fail "the token is visible"
[ "$(stat -c %a .local/state/phalanx/control/slurm/join-token)" = 600 ] || fail "the token is not private"

scancel $1
# The worker does not learn of the shorter limit, so Slurm ends it.
scontrol update JobId=$2 TimeLimit=1
wait $batch || fail "the batch"
await 30 has_jobs 1 -j $1 -t CANCELLED && await 30 has_jobs 1 -j $2 -t TIMEOUT || fail "$(squeue -t all)"
[ "$(sort -u held finished | wc -l)" -ge 3 ] || fail "fewer than three allocations"
[ "$(cat $(seq -f out/%g.txt 500))" = "$(seq 500 | sed 's/.*/half &\nwhole &/')" ] || fail "an output is incomplete"
await 90 has_jobs 0 || fail "allocations remain: $(squeue)"
has_no_workers() { px node ls > nodes && ! grep -q phalanx- nodes; }
await 30 has_no_workers || fail "workers remain: $(cat nodes)"
