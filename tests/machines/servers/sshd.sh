# The hosts h1 and h2 (10.77.0.11 and .12), each with its own network and sshd, and a home directory that all share.
# Source it after common.sh, and run `as_tester ssh h1`. This host is 10.77.0.1.
#   apt-get install --no-install-recommends openssh-server openssh-client
S=$TOP/ssh
mkdir -p $S /run/sshd $HOME/.ssh
ssh-keygen -q -t ed25519 -N '' -f $S/host_key
ssh-keygen -q -t ed25519 -N '' -f $HOME/.ssh/id_ed25519
cp $HOME/.ssh/id_ed25519.pub $HOME/.ssh/authorized_keys
echo "10.77.0.* $(cat $S/host_key.pub)" > $HOME/.ssh/known_hosts
printf '%s\n' "HostKey $S/host_key" "PidFile none" "UsePAM no" "StrictModes no" "PasswordAuthentication no" \
    "AllowUsers tester" "SetEnv TMPDIR=$TMPDIR" > $S/sshd_config
ip link add lan type bridge && ip address add 10.77.0.1/24 dev lan && ip link set lan up
for n in 1 2; do
    printf 'Host h%s\n  HostName 10.77.0.1%s\n  BatchMode yes\n' $n $n >> $HOME/.ssh/config
    ip netns add h$n
    ip link add to-h$n type veth peer name eth0 netns h$n && ip link set to-h$n master lan up
    ip -n h$n address add 10.77.0.1$n/24 dev eth0; ip -n h$n link set eth0 up; ip -n h$n link set lo up
    nsenter --net=/run/netns/h$n unshare --uts sh -c "hostname h$n; exec /usr/sbin/sshd -D -e -f $S/sshd_config" > $S/h$n.log 2>&1 &
done
chown -R 4242:4242 $HOME/.ssh
await 30 as_tester ssh h1 true && await 30 as_tester ssh h2 true || give_up "sshd"

# Prints the processes on the given hosts, other than sshd.
remote_processes() {
    for host; do ip netns pids $host; done | xargs -r ps -o comm=,pid=,args= -p | grep -v '^sshd'
}
hosts_are_clean() { ! remote_processes "$@"; }

# start LOG ARGUMENTS...: starts phalanx as a terminal does, in the process group $pid and with SIGINT enabled.
start() {
    log=$1; shift
    setsid env --default-signal=INT setpriv --reuid 4242 --regid 4242 --clear-groups phalanx "$@" > $TOP/$log 2>&1 &
    pid=$!
}
