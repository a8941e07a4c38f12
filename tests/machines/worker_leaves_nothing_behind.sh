# However a temporary worker ends, its results remain, and its name, processes and files do not.
# ci: yes
. "$HERE/worker/cluster.sh"

phalanx batch run -d --name files --range 1..2 -- sh -c 'id -un; head -c 2000000 /dev/zero > $0' {out}
phalanx worker --join-file - --allow-programs sh --node idle --idle-exit 3s < token 2> idle.log || fail "the idle exit"
await 10 is_forgotten idle || fail "an idle worker is remembered"
phalanx batch get files results
phalanx batch logs files | grep -q nobody || fail "the items ran as root"
[ "$(cat results/* | wc -c)" = 4000000 ] || fail "files were lost with the worker"

phalanx batch run -d --name long --where temporary -- sh -c 'trap "exit 0" TERM; setsid sleep $0 & wait' ::: 999
phalanx worker --join-file token --as-me --node killed 2> killed.log &
await 30 runs 1 || fail "the item did not start"
kill -9 $!
await 10 runs 0 || fail "an item survived kill -9"

phalanx batch run -d --name trapping -- sh -c 'trap "exit 0" TERM; sleep $0 & wait' ::: 999
{ cat token; await 30 runs 1; } | phalanx worker --join-file - --exit-with-stdin --as-me --node piped 2> piped.log ||
    fail "the exit with standard input"
runs 0 || fail "an item survived its worker"
await 10 is_forgotten piped || fail "a stopped worker is remembered"
has trapping '.succeeded + .failed == 0' || fail "an interrupted item has a result"
[ -z "$(find "$HOME" "$TMPDIR" -mindepth 1)" ] || fail "files remain: $(ls -A "$HOME" "$TMPDIR")"
