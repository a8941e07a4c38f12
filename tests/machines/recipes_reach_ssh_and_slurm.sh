# The manual's recipes for SSH and Slurm work exactly as they are written.
# apt: openssh-server openssh-client slurmctld slurmd slurm-client munge procps
. "$HERE/servers/sshd.sh"
. "$HERE/servers/slurm.sh"
for flag in ssh slurm; do
    as_tester mkdir $HOME/$flag && cd $HOME/$flag
    recipe=$(sed -n "/phalanx run --$flag /s/^[$] //p" "$REPOSITORY/docs/guides/recipes.md")
    as_tester sh -c "$recipe" || fail "$recipe: $(cat slurm-*.out)"
    [ "$(sort -n factors/*.txt)" = "$(seq 100 | factor)" ] || fail "wrong results with --$flag"
done
