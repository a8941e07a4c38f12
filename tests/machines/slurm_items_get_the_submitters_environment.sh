# Items use the search paths of the shell that submits them, and can start MPI inside an allocation.
# apt: slurmctld slurmd slurm-client munge openmpi-bin openssh-client
. "$HERE/slurm/login_node.sh"
# Open MPI needs a network interface.
ip link add lan type bridge && ip address add 10.77.0.1/24 dev lan && ip link set lan up
ln -s $HOME/job $TOP/job.log
as_tester sbatch --wait -N 1 -n 2 -o job --wrap 'phalanx batch run --slurm --cores 2 -- mpirun -np 2 true ::: 1' ||
    fail "mpirun"
cat > functions <<'END'
#!/bin/bash
module() { echo "loaded $1"; }; export -f module
SRUN_OUTPUT=elsewhere phalanx batch run --slurm --script 'module "$item"' --range 1..1
END
as_tester sbatch --wait -N 1 -o job functions && grep 'loaded 1' job || fail "an exported function"

for version in old new; do
    mkdir $version
    printf '#!/bin/sh\necho %s $LD_LIBRARY_PATH $PERL5LIB\n' $version > $version/tool
    chmod +x $version/tool
done
export PATH=$HOME/old:$PATH LD_LIBRARY_PATH=old PERL5LIB=old
start_control --slurm '--time 30' --max-workers 1
[ "$(px batch run --cache --range 1..1 -- tool)" = "old old old" ] || fail "the first environment"

export PATH=$HOME/new:$PATH LD_LIBRARY_PATH=new
unset PERL5LIB
for command in 'submit --wait' 'batch run --range 1..1' 'batch run --range 1..1 --cache' 'batch run --range 1..1 --edition 2027'; do
    [ "$(px $command -- tool)" = "new new" ] || fail "$command"
done
