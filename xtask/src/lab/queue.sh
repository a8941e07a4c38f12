# The sequences of `cargo xtask lab queue`. prelude.sh runs first.
timeout=90 interval=1 seeds=${*:3}
trap '[ $? = 0 ] || tail -n 30 "$directory"/c?/node.log >&2; rm -f "$directory/adding"' EXIT

# Sets `drawn` to a number below $1. The sequence of $RANDOM depends on the version of bash.
draw() { random=$(((random * 1103515245 + 12345) % 2147483648)) drawn=$((random / 65536 % $1)); }
writes() { eventually on "$1" phalanx status --writable; }
has_three_voters() {
    [ "$(on "$1" phalanx state -o json | tr -d ' \n' | tr '{' '\n' | grep '"voter":true' | grep -c '"reachable":true')" = 3 ]
}
start() {
    [ -e "$1/pid" ] || lab start "$1" -- env LD_PRELOAD=./hang.so phalanx agent --config .config/phalanx/control.toml
}
heal() {
    lab reconnect c1 c2 c3
    rm -f c?/memory/shm/hang
    draw 3
    for offset in 0 1 2; do start c$(((drawn + offset) % 3 + 1)); done
    for control in c1 c2 c3; do writes $control; eventually has_three_voters $control; done
}
add_items() {
    local number=0
    while [ -e adding ]; do
        item=$1-$((++number))
        if on "$1" timeout 10 phalanx batch add "$queue" "$item" > /dev/null 2>&1; then echo "$item"; fi
        sleep 1
    done >> accepted
}

# Applies a random event. Events overlap, except where that would exceed the guarantee.
disturb() {
    local events=(stop kill cut hang start wipe restore)
    draw 3; local host=c$((drawn + 1)) other=c$(((drawn + 1) % 3 + 1))
    draw ${#events[@]}; local event=${events[drawn]}
    step "  $event $host"
    case $event in
        stop) rm -f $host/memory/shm/hang; lab stop $host ;;
        kill | cut) lab "$event" $host ;;
        hang) [ ! -e $host/pid ] || { touch $host/memory/shm/hang; sleep 6; } ;;
        start) lab reconnect $host; start $host ;;
        wipe)
            [ "${wiped:-$host}" = $host ] || heal
            wiped=$host
            lab kill $host; on $host rm -r .local/state; start $host ;;
        restore) heal; lab kill $host; writes $other; lab restore $host; heal ;;
    esac
    draw 5; sleep $drawn
}

cc -shared -fPIC -o hang.so -x c - << 'END'
#include <sys/syscall.h>
#include <unistd.h>
static void hang(void) { while (access("/dev/shm/hang", F_OK) == 0) usleep(50000); }
int fsync(int file) { hang(); return syscall(SYS_fsync, file); }
int fdatasync(int file) { hang(); return syscall(SYS_fdatasync, file); }
END
for control in c1 c2 c3; do
    on $control grep -q '^strict-state = true' .config/phalanx/control.toml
    lab put $control hang.so
    lab stop $control
done
random=0
heal

for seed in $seeds; do
    step "seed $seed"
    random=$(cksum <<< "$seed" | cut -d ' ' -f 1) queue=queue-$seed wiped=
    on c1 phalanx batch run --name "$queue" --open --detach -- echo > /dev/null
    lab snapshot c1 c2 c3
    : > accepted > adding
    for client in c1 c2 c3 laptop1; do add_items $client & done
    eventually test -s accepted
    for _ in 1 2 3 4; do disturb; done
    heal
    rm adding
    wait
    eventually on laptop1 phalanx batch add "$queue" --close
    on laptop1 timeout 180 phalanx batch wait "$queue" > /dev/null
    on laptop1 phalanx batch logs "$queue" > results
    lost=$(comm -23 <(sort accepted) <(sort results))
    step "  $(wc -l < accepted) items were accepted; lost: ${lost:-none}"
    [ -z "$lost" ]
done
step passed
