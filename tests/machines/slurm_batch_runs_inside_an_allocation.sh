# `batch run --slurm` uses exactly the allocation's CPUs, in the current directory and environment, and leaves no step.
# apt: slurmctld slurmd slurm-client munge procps
. "$HERE/servers/slurm.sh"
as_tester mkdir $HOME/work && cd $HOME/work
phalanx batch run --slurm -- true ::: 1 2>&1 | grep -q sbatch || fail "no advice outside an allocation"
printf '%s\n' '#!/bin/sh' 'echo $(hostname) $GREETING >> started; until [ -e go ]; do sleep 0.2; done; echo $1 > $2' > sim
printf '%s\n' '#!/bin/sh' 'echo $$ > pid; exec phalanx batch run --slurm --range 1..20 --out out -- ./sim {} {out}' > run
chmod +x sim run
is_full() { [ "$(wc -l < started)" = $cpus ]; }
is_clean() { ! pgrep -x -r R,S,T 'sim|srun|phalanx' && ! squeue -hs -o %j | grep phalanx; }
begin() {
    rm -rf go started code out
    job=$(GREETING=hello as_tester sbatch --parsable -N 2 $1 -o $HOME/job --wrap "$2 ./run; echo \$? > code; sleep 600")
    await 120 is_full || fail "$1: $(cat started)"
    [ "$(sort -u started | xargs)" = "n1 hello n2 hello" ] || fail "$(cat started)"
}
end() {
    await 60 grep -x $1 code || fail "exit code $(cat code) instead of $1"
    await 30 is_clean || fail "$(ps ax)"
    scancel $job
}
ln -s $HOME/job $TOP/job.log

cpus=3; begin '-n 3' 'srun -N 1 -n 1'
! { ps axeww; scontrol show step; } | grep -E 'phalanx-[a-z0-9-]*[A-Za-z0-9_-]{100}' || fail "a token is visible"
is_full || fail "more items run than the job has CPUs"
touch go; end 0
[ "$(sort -n out/*)" = "$(seq 20)" ] && [ ! -e $HOME/.cache/phalanx/bin ] || fail "wrong files"

cpus=4; begin '--ntasks-per-node 2'; kill -KILL $(cat pid); end 137

begin '-n 2 -c 2'; scancel --signal TERM $job.0 $job.1; end 4
[ -z "$(ls out)" ] || fail "an interrupted item has a result"
