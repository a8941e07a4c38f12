# A directory is processed on two hosts, an unreachable third one is named, and nothing remains.
# apt: openssh-server openssh-client procps
# ci: yes
. "$HERE/servers/sshd.sh"
cd $HOME && mkdir in
for n in 1 2 3 4; do echo $n > "in/file $n"; done
as_tester timeout 120 phalanx batch run --ssh 1/h1,1/tester@h2,h2:23 --each in --out out -- sh -c '
    touch ~/on-$(hostname); until [ -e ~/on-h1 ] && [ -e ~/on-h2 ]; do sleep 0.1; done; cp "$1" "$2"' sh {in} {out} \
    2> $TOP/run.log || fail "the batch"
diff -r in out || fail "the outputs differ"
grep -q 'warning: h2:23: .*refused' $TOP/run.log || fail "no warning names the unreachable host"
await 20 hosts_are_clean h1 h2 || fail "$(remote_processes h1 h2)"
[ "$(ls .cache/phalanx/bin | wc -l)" = 1 ] && [ -z "$(ls $TMPDIR)" ] || fail "$(ls .cache/phalanx/bin $TMPDIR)"
