# Wrong options, oversized batches and failed workers give errors that name the cause. No option passes through a shell.
# apt: slurmctld slurmd slurm-client munge
. "$HERE/slurm/login_node.sh"
refuses 'invalid partition specified: nope' init --slurm '-p nope'
refuses 'unrecognized option.*--bogus' init --slurm --bogus
refuses '"-c 99".*not available' init --slurm '-c 99'
scontrol update PartitionName=main MaxTime=2:00:00
refuses 'limit of 2:00:00' init --slurm '--time 3:00:00'
refuses 'remove --nodes' init --slurm -N2
refuses 'remove --array' init --slurm '-a 1-5'
echo '#!/bin/sh' > job.sh
refuses 'not an option' init --slurm '-c 2 job.sh'
[ ! -e .config/phalanx/control.toml ] && has_jobs 0 -t all || fail "a refused init has left something"

# Workers fail while they cannot reach the control node's executable.
mkdir local && touch local/phalanx && mount --bind "$TOP/bin/phalanx" local/phalanx && PATH=$HOME/local:$PATH
export XDG_STATE_HOME="$HOME/it's 5%j \$x"
start_control --slurm "-t 60 -c 2 --mem 1G --comment '\$(touch expanded); *'"
chmod 700 local
refuses 'differs' init --slurm '-c 3'
refuses 'provisioned worker has cores=2' batch run --cores 3 --range 1..1 -- echo {}
refuses 'selector big' batch run --where big --range 1..1 -- echo {}
refuses 'licence=1' batch run --needs licence=1 --range 1..1 -- echo {}
refuses 'memory=1' batch run --memory 2GiB --range 1..1 -- echo {}
refuses 'time limit' batch run --timeout 1h --range 1..1 -- echo {}
px batch run -d --name b --timeout 57m --range 1..1 -- echo {} > "$TOP/batch.log" 2>&1 || fail "the submission"
await 90 prints 'log ends with: .*Permission denied' px batch describe b || fail "no log: $(px batch describe b)"
chmod 755 local
px batch wait b >> "$TOP/batch.log" 2>&1 || fail "the batch"
[ "$(squeue -h -o %k)" = '$(touch expanded); *' ] && [ ! -e expanded ] || fail "an option was expanded"
refuses 'time limit' batch run --timeout 1h --range 1..1 -- echo {}
