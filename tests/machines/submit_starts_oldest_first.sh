# One user queues 30 commands of equal priority behind a busy core, as a workflow engine does.
export PHALANX_SOCKET=/run/agent.sock
PHALANX_SECRET=$(phalanx secret generate) phalanx agent --cluster test --node control --data-dir data \
    --resources cores=1 --drivers.process.programs sh --drivers.process.roots $TOP > agent.log 2>&1 &
phalanx status --wait 60s > /dev/null || give_up "the agent"
phalanx submit sh -c 'touch busy; until [ -e go ]; do sleep 0.1; done' > names && await 60 test -e busy ||
    fail "the first command does not run"
for number in $(seq 30); do
    phalanx submit sh -c "echo $number >> order; sleep 0.2" >> names || fail "command $number is refused"
done
touch go
xargs -n 1 phalanx batch wait --timeout 2m < names 2> wait.log || fail "a command has not succeeded"
awk '$1 - NR > 5 || NR - $1 > 5 { exit 1 }' order || fail "the commands started in the order $(xargs < order)"
