# Starts Slurm, and defines the commands of a user on its login node.
. "$HERE/servers/slurm.sh"
cd "$HOME"
px() { as_tester timeout 600 phalanx "$@"; }
# start_control INIT_FLAG...
start_control() {
    as_tester sh -c 'echo $$ > control.pid; exec phalanx init --strict-state "$@"' sh "$@" >> "$TOP/control.log" 2>&1 &
    CONTROL=$!
    await 60 prints ' ready' px node ls || give_up "the control node"
}
kill_control() { kill -9 "$(cat control.pid)"; wait $CONTROL; }
# prints PATTERN COMMAND...
prints() { pattern=$1; shift; "$@" 2>&1 | grep -q -e "$pattern"; }
# refuses PATTERN PHALANX_ARGUMENT...
refuses() {
    pattern=$1; shift
    ! output=$(as_tester timeout 60 phalanx "$@" 2>&1) && prints "$pattern" echo "$output" || fail "$*: $output"
}
job_ids() { squeue -h -S i -o %i "$@"; }
has_jobs() { count=$1; shift; [ "$(job_ids "$@" | wc -l)" = "$count" ]; }
