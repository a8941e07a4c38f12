# Usage: bash supervisor.sh CPU_LOG SECONDS SCRATCH COMMAND…
# Runs the command, and appends its user and system time to CPU_LOG. Unless SECONDS is 0, also ends the command after that time,
# and kills the processes that it leaves behind.
TIMEFORMAT="%U %S"
exec 4<&0 < /dev/null

measure() {
    { time timeout --foreground --kill-after=10 "$2" "${@:4}" 2>&3 3>&- 4<&-; } 3>&2 2>> "$1"
}

# A build stays in the terminal's process group, where cargo can ask for a passphrase.
if [ "$2" = 0 ]; then
    measure "$@"
    exit
fi

set -m
measure "$@" &
job=$!

# Standard input closes if xtask is interrupted or killed. The command then gets some time to stop its servers.
{
    read -r _ <&4
    kill -KILL $$
    kill -CONT -- -$job
    kill -INT -- -$job && sleep 3
    kill -KILL -- -$job
    [ -z "$3" ] || { chmod -R u+rwX "$3"; rm -rf "$3"; }
} > /dev/null 2>&1 &
watcher=$!
disown $watcher
set +m

# Ctrl-Z does not reach the command's process group. The trap passes it on, and interrupts `wait`.
trap 'kill -STOP -- -$job $$; kill -CONT -- -$job; was_suspended=1' TSTP
while was_suspended=; wait $job; code=$?; [ -n "$was_suspended" ]; do :; done

kill -KILL -- $watcher -$job 2> /dev/null
exit $code
