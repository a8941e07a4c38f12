# Generated pipelines give the results of a sequential loop over SSH and in a Slurm allocation, also with S3.
# apt: openssh-server openssh-client slurmctld slurmd slurm-client munge python3 curl openssl
# conda: minio-server
. "$HERE/servers/slurm.sh"
. "$HERE/servers/sshd.sh"
S3_HOST=10.77.0.1
. "$HERE/servers/s3.sh"
cd $HOME && cp -r "$REPOSITORY/tests/routes" .
printf 'echo Welcome\nexport SEED=0\n' > .bashrc

as_tester /usr/bin/python3 -B routes/compare.py phalanx 2 '--ssh h1,h2' '--ssh h1,h2 --in-place' || fail "over SSH"
ln -s $HOME/job $TOP/job.log
as_tester sbatch --wait -N 2 -n 4 -o job --wrap '/usr/bin/python3 -B routes/compare.py phalanx 3 --slurm' || fail "in Slurm"
