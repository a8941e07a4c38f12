# A host that is cut off stops its items by itself, and gets a new worker when it returns. Every output is complete.
# apt: openssh-server openssh-client procps
. "$HERE/servers/sshd.sh"
cd $HOME && mkdir in
for n in $(seq 100); do head -c 20000 /dev/urandom > in/$n; done
# Each item stops halfway until the file `go` exists.
start run.log batch run --ssh 2/h1,2/h2 --each in --out out -- sh -c '
    head -c 10000 $1 > $2; touch ~/on-$(hostname); until [ -e ~/go ]; do sleep 0.2; done
    tail -c 10000 $1 >> $2; hostname' sh {in} {out}
await 120 test -e on-h1 -a -e on-h2 || fail "a host ran nothing"
ip link set to-h2 down
await 90 grep 'warning: h2: .*retrying' $TOP/run.log || fail "no warning"
await 90 hosts_are_clean h2 || fail "$(remote_processes h2)"
rm on-h2
ip link set to-h2 up
await 120 test -e on-h2 || fail "h2 did not return"
touch go
wait $pid || fail "the batch"
diff -r in out || fail "the outputs differ"
[ "$(grep -cx 'h[12]' $TOP/run.log)" = 100 ] && grep -qx h2 $TOP/run.log || fail "results are missing or repeated"
await 20 hosts_are_clean h1 h2 || fail "$(remote_processes h1 h2)"
