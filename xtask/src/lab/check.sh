# The checks of `cargo xtask lab check`. prelude.sh runs first.
timeout=60 interval=0.2
trap '[ $? = 0 ] || tail -n 15 "$directory"/*/node.log >&2' EXIT

exits() { local code=0; "${@:2}" > /dev/null 2>&1 || code=$?; [ $code = "$1" ]; }
prints() { local text; text=$("${@:2}" 2>&1) || true; grep -Eq "$1" <<< "$text" || { echo "$text" >&2; false; }; }
takes_ms() { local start=${EPOCHREALTIME/[.,]}; "${@:2}"; (((${EPOCHREALTIME/[.,]} - start) / 1000 >= $1)); }
# Opens a TCP connection from a host to the control node with the given number.
connects() { on "$1" timeout 1 bash -c ": < /dev/tcp/10.66.0.$2/7000" 2> /dev/null || return 1; }
runs_programs() { on laptop1 phalanx exec "$1" -n -- true; }
is_dead() { [ ! -e "/proc/$1/ns/net" ]; }

step "input, exit codes and signals pass through"
[ "$(echo text | on w1 cat)" = text ]
exits 7 on w1 sh -c 'exit 7'
"$xtask" lab run w1 -- sh -c 'trap "exit 9" TERM; sleep 600 & touch waiting; wait' > /dev/null 2>&1 &
eventually on w1 test -e waiting
kill -TERM $!
exits 9 wait $!

step "hosts have ordinary users, their own files and no route out"
on laptop1 touch {.,/tmp,/var/tmp,/dev/shm}/private
for host in c1 w1 w2 laptop2; do
    on $host sh -ec '[ "$(whoami)" = lab ]; for at in . /tmp /var/tmp /dev/shm; do [ ! -e $at/private ]; done'
done
prints denied on w1 ls "$directory"
prints denied on w1 ls "/proc/$(< c1/pid)/cwd/"
for namespace in /run/netns/phalanx-lab-"$LAB_NAME".{switches,host?}; do
    exits 1 grep -v '^10\.\(66\.0\|0\.2\)\.0/24 dev' <(ip -n "${namespace##*/}" route)
done

step "hosts are uneven"
for worker in w1:8 w2:4 w3:2 w4:1; do
    prints "cores 0/${worker#*:}\b" on laptop1 phalanx node describe "${worker%:*}"
done
prints 'src 10.0.2.15' on laptop1 phalanx exec w2 -n -- sh -c 'ip route'
prints unreachable on c1 ip route get 10.0.2.15
prints 'No space left' on w3 fallocate --length 65M large
prints 'not found' on laptop1 phalanx exec w4 -n -- sh -c 'gzip --version'
on laptop1 phalanx token ls > /dev/null
exits 5 on laptop2 phalanx invite workers
on laptop2 bash -ec "$(declare -f takes_ms); open() { : < /dev/tcp/10.66.0.1/7000; }; open; takes_ms 45 open"

step "a batch compresses the files of the laptop with the slow link"
mkdir originals
for number in {1..30}; do head -c 30000 /dev/urandom > "originals/file $number"; done
lab put laptop2 originals
# 900 kB go up and come back at 5 Mbit/s.
takes_ms 1300 on laptop2 phalanx batch run --name pack --each originals --stdout {}.gz --detach -- gzip -c {in}
on laptop2 phalanx batch wait pack
takes_ms 1300 on laptop2 phalanx batch get pack packed
prints 'overlimits [1-9]' on laptop2 tc -statistics qdisc show dev eth0
on laptop2 tar c packed | tar x
gzip -d packed/*.gz
diff -r --exclude '.*' originals packed

step "cut, reconnect and link"
lab cut c3 w2 laptop2
prints '^w2 .*cut off' lab status
exits 1 connects w2 1
exits 1 connects laptop2 1
eventually connects laptop2 3
lab reconnect c3 w2 laptop2
eventually connects w2 1
eventually connects laptop2 1
lab link laptop2 0 1500
exits 1 connects laptop2 1
lab link laptop2 0 0
eventually connects laptop2 1

step "block, unblock and disk"
lab block c3 w2
exits 1 connects w2 3
eventually connects w2 1
lab unblock c3 w2
eventually connects w2 3
lab disk w1 64
prints 'No space left' on w1 fallocate --length 65M large
lab disk w1 256
on w1 fallocate --length 65M large
eventually runs_programs w1

step "freeze and thaw"
lab freeze w1
eventually prints 'State:.*stopped' cat "/proc/$(< w1/pid)/status"
exits 124 on laptop1 timeout --kill-after 1 --foreground 1 phalanx exec w1 -n -- true
lab thaw w1
eventually runs_programs w1

step "kill, stop and start"
node=$(< w1/pid) other=$(on w1 sh -c 'setsid sleep 600 > /dev/null 2>&1 & echo $!')
lab kill w1
is_dead "$node"
is_dead "$other"
lab stop w4
prints 'leaving the cluster' cat w4/node.log
prints '^w4 .*stopped' lab status
lab start w1
lab start w4 -- env MARK=kept phalanx agent --config .config/phalanx/worker.toml
eventually runs_programs w1
eventually runs_programs w4

step "snapshot and restore"
on w3 touch earlier
lab snapshot w3 w4
on w3 mv earlier later
lab restore w3 w4
grep -qz MARK=kept "/proc/$(< w4/pid)/environ"
on w3 test -e earlier -a ! -e later
eventually runs_programs w3

step "install changes one host"
lab install /bin/false laptop2
exits 1 on laptop2 phalanx --version
exits 0 on laptop1 phalanx --version

step "the late cleanup of an interrupted lab spares its successor"
lab down --creator 0
runs_programs w3

step "down leaves nothing behind"
processes=$(for namespace in /run/netns/phalanx-lab-"$LAB_NAME".*; do ip netns pids "${namespace##*/}"; done)
cd /
lab down
for process in $processes; do is_dead "$process"; done
[ ! -e "$directory" ]
exits 1 grep "phalanx-lab-$LAB_NAME\b" /proc/mounts <(ip netns list)
step passed
