# A forgotten worker cannot return. An orphaned one exits, even if an item waits to store its output.
. "$HERE/worker/cluster.sh"

phalanx worker --join-file token --as-me --node frozen 2> frozen.log &
await 30 is_ready frozen || give_up "the worker"
kill -STOP $!
await 60 phalanx node forget frozen || fail "cannot forget the worker"
kill -CONT $!
wait $! && fail "a forgotten worker has returned"
grep -q 'was forgotten' frozen.log || fail "the worker does not say why it exits"

phalanx worker --join-file token --as-me --orphan-exit 1s 2> orphan.log &
phalanx batch run -d -- sh -c 'touch started; sleep $0; head -c 2000000 /dev/zero; touch ended' ::: 20
await 30 test -e started || give_up "the item"
kill -9 $control
wait $! && fail "an orphaned worker reports success"
[ -e ended ] || fail "the worker did not wait for its item"
