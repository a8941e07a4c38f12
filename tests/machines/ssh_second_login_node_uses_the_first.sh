# Two login nodes share a home directory whose locks hold on one machine only. Commands work on both, and only one of them
# runs the node.
# apt: openssh-server openssh-client procps bindfs
# needs: /dev/fuse
mkdir view
. "$HERE/servers/sshd.sh"
cd $HOME
bindfs -o attr_timeout=0,entry_timeout=0 $HOME $TOP/view || give_up "bindfs"
second() { nsenter --net=/run/netns/h1 unshare --uts --mount sh -c \
    'hostname h1; mount --bind "$0/view" "$HOME"; cd; exec setpriv --reuid 4242 --regid 4242 --clear-groups "$@"' $TOP "$@"; }

start control.log init --strict-state --allow-programs echo
await 60 as_tester phalanx status --writable || give_up "the control node"
! second phalanx init 2> $TOP/init.log && grep "runs on $(hostname)" $TOP/init.log || fail "a second node has started"
! second phalanx agent --config .config/phalanx/control.toml 2> $TOP/init.log || fail "a second agent has started"
[ "$(second phalanx batch run --name there -- echo ::: 42)" = 42 ] || fail "a command on the second login node"
as_tester phalanx batch describe there > /dev/null || fail "a command on the first login node"

kill -9 $pid; wait $pid
! second phalanx batch ls 2> $TOP/ls.log && grep "start it again on $(hostname)" $TOP/ls.log || fail "no advice"
start control.log init
await 60 as_tester phalanx status --writable || fail "the restart"

kill $pid; wait $pid
second phalanx init > $TOP/moved.log 2>&1 &
await 60 as_tester phalanx batch describe there || fail "the node has not moved"
