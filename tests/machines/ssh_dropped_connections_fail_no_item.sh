# An item whose SSH connection is dropped runs again at once, however often, and never counts as lost.
# apt: openssh-server openssh-client procps
. "$HERE/servers/sshd.sh"
cd $HOME
has_started() { [ "$(wc -l < starts)" = "$1" ]; }
start run.log batch run --ssh h1 --lost-after 1h --range 1..1 -- \
    sh -c 'echo >> ~/starts; until [ -e ~/go ]; do sleep 0.2; done; echo complete'

for count in 1 2 3 4; do
    await 60 has_started $count || fail "start $count"
    # The worker reports the item as running within this time.
    sleep 3
    kill -9 $(pgrep -P $pid -x ssh)
done
touch go
wait $pid && grep complete $TOP/run.log || fail "the batch"
