# A pipeline runs its CPU and GPU steps on their own partitions, under a limit on submitted jobs. A kind that is
# unavailable blocks no other, and no job is left.
# apt: slurmctld slurmd slurm-client munge slurmdbd mariadb-server
before_slurm() {
    install -d -o mysql $S/db
    mariadb-install-db --no-defaults --user=mysql --datadir=$S/db > $S/db.log 2>&1 || give_up "the database"
    mariadbd --no-defaults --user=mysql --datadir=$S/db --socket=$S/db/socket --bind-address=127.0.0.1 \
        --skip-grant-tables >> $S/db.log 2>&1 &
    await 60 mariadb --socket $S/db/socket -e 'select 1' || give_up "MariaDB"
    (umask 077; printf '%s\n' DbdHost=localhost SlurmUser=root StorageType=accounting_storage/mysql \
        StorageHost=127.0.0.1 StorageUser=root PidFile=$S/dbd.pid > $S/slurmdbd.conf)
    slurmdbd -D > $S/slurmdbd.log 2>&1 &

    sed -i '/^NodeName=n2/s/$/ Gres=gpu:1/' $SLURM_CONF
    printf '%s\n' GresTypes=gpu AccountingStorageType=accounting_storage/slurmdbd AccountingStorageEnforce=limits,qos \
        'PartitionName=cpu Nodes=n1 State=UP' 'PartitionName=gpu Nodes=n2 State=UP' >> $SLURM_CONF
    echo 'NodeName=n2 Name=gpu File=/dev/null' > $S/gres.conf
    await 60 sacctmgr -i add cluster test || give_up "slurmdbd"
    { sacctmgr -i add account lab && sacctmgr -i add user tester account=lab &&
        sacctmgr -i modify qos normal set MaxSubmitJobsPerUser=2 MaxWall=60; } > /dev/null || give_up "the limits"
}
# Only n2 has the device file by which a worker detects a GPU.
mkdir dev
NODE_SETUP="[ \$(hostname) = n1 ] || { mount -t tmpfs dev $TOP/dev; cp -a /dev/null /dev/zero /dev/urandom $TOP/dev;
    mknod -m 666 $TOP/dev/nvidia0 c 1 3; mkdir -m 1777 $TOP/dev/shm; mount --bind $TOP/dev /dev; }"
. "$HERE/slurm/login_node.sh"
submitted() { sacct -a -X -n -P -o Partition,JobName | grep -c "^$1|phalanx"; }

# The user's other jobs fill the limit, which is no reason to refuse the node or to report a problem.
await 60 as_tester sbatch --test-only -p cpu -t 5 --wrap true || give_up "the user's account"
for job in 1 2; do as_tester sbatch -p busy -t 5 --wrap true > /dev/null || give_up "the other jobs"; done
export SBATCH_EXPORT=NONE SBATCH_OUTPUT=elsewhere MODULEPATH=/site/modules
start_control --slurm '-M test -p cpu -t 30 -c 2' --max-workers 4 --data-dir "$HOME/data"
kill_control
sed -i 's/^idle = .*/idle = "5s"/' .config/phalanx/control.toml
cat >> .config/phalanx/control.toml <<'END'

[provision.kinds.gpu]
slurm.options = "-p gpu --gres gpu:1 -c 2 -t 30"
labels = "a100"
max = 1

[provision.kinds.large]
slurm.options = "-p busy -c 4 -t 30"
max = 1

[provision.kinds.long]
slurm.options = "-p cpu -c 3 -t 120"
labels = "long"
resources = { gpu = 0, licence = 1 }
max = 1
END
start_control
px batch run -d --name first --range 1..2 -- echo {} > "$TOP/batch.log" 2>&1 || fail "the submission at the limit"
await 60 prints 'refuses further workers' px batch describe first || fail "no reason: $(px batch describe first)"
! prints provisioning px doctor || fail "the limit is a finding: $(px doctor)"
scancel -p busy
await 40 prints 'succeeded' px batch ls --prefix first || fail "the freed places stay empty"

refuses 'no kind of worker fits' batch run --gpu 2 --range 1..1 -- echo {}
px batch run --range 1..40 -- sh -c 'sleep 1' >> "$TOP/batch.log" 2>&1 || fail "the CPU batch"
[ "$(submitted gpu)" = 0 ] || fail "CPU work has started a GPU job"
await 90 has_jobs 0 || fail "jobs are left: $(squeue)"

# This batch waits for a partition that is down, and takes one of the two places.
px batch run -d --name large --cores 4 --range 1..1 -- echo {} >> "$TOP/batch.log" 2>&1 || fail "the large batch"
await 30 has_jobs 1 -p busy || fail "the large kind"
cat > steps.toml <<'END'
edition = 2027
[steps.prepare]
range = "1..2"
script = 'echo "$item $(hostname) $MODULEPATH" > "$out"'
[steps.train]
each = "prepare"
gpu = 1
where = "a100"
script = 'echo "$(cat "$in") $(hostname) $CUDA_VISIBLE_DEVICES" > "$out"'
END
px batch run -f steps.toml --out results >> "$TOP/batch.log" 2>&1 || fail "the pipeline"
[ "$(cat results/train/* | tr '\n' ,)" = "1 n1 /site/modules n2 0,2 n1 /site/modules n2 0," ] || fail "$(cat results/train/*)"
px batch cancel large > /dev/null

# Slurm accepts a job that is longer than its QOS allows, and never starts it.
px batch run -d --name long --where long --range 1..1 -- echo {} >> "$TOP/batch.log" 2>&1 || fail "the long batch"
await 120 prints 'QOSMaxWall' px doctor || fail "the job stays pending: $(px batch describe long)"
px batch cancel long > /dev/null
await 90 has_jobs 0 || fail "jobs are left: $(squeue)"
