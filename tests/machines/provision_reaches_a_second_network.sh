# A provider's temporary worker joins from a network that is not on the control node's default route. When the worker
# leaves, another takes its place.
ip link add public type veth peer name outside && ip address add 10.80.0.1/24 dev public
ip link set public up && ip link set outside up && ip route add default via 10.80.0.2
ip netns add compute && ip link add private type veth peer name eth0 netns compute
ip address add 10.81.0.1/24 dev private && ip link set private up
ip -n compute address add 10.81.0.2/24 dev eth0 && ip -n compute link set eth0 up && ip -n compute link set lo up
cat > start <<'END'
#!/bin/sh
umask 077 && cat > token
nsenter --net=/run/netns/compute phalanx worker --allow-programs echo --join-file token --node "$PHALANX_NODE" \
    >> worker.log 2>&1 &
echo $! > worker.pid
END
chmod +x start
export PHALANX_SOCKET=/run/control.sock
PHALANX_SECRET=$(phalanx secret generate) phalanx agent --cluster test --data-dir "$TOP/data" --provision.max 1 \
    --provision.start "$TOP/start" --provision.stop /bin/true --provision.temporary true > control.log 2>&1 &
is_ready() { phalanx node ls | grep -q ' ready'; }
has_left() { ! phalanx node ls | grep -q 'auto-.* ready'; }
await 60 is_ready || give_up "the control node"
for worker in first second; do
    timeout 90 phalanx batch run --range 1..2 -- echo {} > batch.log 2>&1 || fail "no batch on the $worker worker"
    kill "$(cat worker.pid)" && await 30 has_left || fail "the $worker worker stays"
done
