# Source this first, as root, in an empty directory that all users can reach, inside
#   unshare --net --mount --uts --pid --fork --mount-proc
# Every server then ends with the test's shell. Keep the directory's path short, because it holds Unix sockets.
[ "$(ip -o link | grep -c 'state UP')" = 0 ] || { echo "not in a fresh network namespace"; exit 2; }
TOP=$PWD
ip link set lo up
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY

# await SECONDS COMMAND...: repeats the command until it succeeds.
await() {
    await_end=$(($(date +%s) + $1)); shift
    until "$@" >/dev/null 2>&1; do [ "$(date +%s)" -lt $await_end ] || return 1; sleep 0.5; done
}
give_up() { echo "set-up failed: $*"; exit 2; }

# The user `tester` and these host names exist only in this mount namespace.
mkdir -p etc home tmp && chmod 755 . && chmod 1777 tmp && chown 4242:4242 home
{ cat /etc/passwd; echo "tester:*:4242:4242::$TOP/home:/bin/sh"; } > etc/passwd
{ cat /etc/group; echo "tester:x:4242:"; } > etc/group
echo "127.0.0.1 localhost $(hostname) n1 n2" > etc/hosts
echo "nameserver 127.0.0.1" > etc/resolv.conf
for file in passwd group hosts resolv.conf; do mount --bind etc/$file /etc/$file || give_up "mount"; done
mount -t tmpfs -o size=64m,mode=755 run /run
export HOME=$TOP/home TMPDIR=$TOP/tmp
as_tester() { USER=tester LOGNAME=tester setpriv --reuid 4242 --regid 4242 --clear-groups "$@"; }

fail() { echo "failed: $*"; exit 1; }
