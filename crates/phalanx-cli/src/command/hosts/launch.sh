# Starts a temporary worker on a host. The CLI sends this text to the standard input of `sh`, so that no login shell
# parses it. It wraps the text in braces, so that `sh` has read all of it before the executable and the token follow.
#
# The CLI sets $version, $system, $hash and $size for its executable, $shared to a path at which the host may already
# have that file, and the arguments to those of the worker.
exec 2>&1
report() { printf '\nphalanx-launch %s\n' "$1"; }
fail() { echo "$2"; report "$1"; exit 1; }
is_complete() { [ -f "$1" ] && [ -x "$1" ] && [ $(wc -c < "$1") = "$size" ]; }

# Creates the file $partial in a private directory that can hold the executable, and is not mounted noexec.
prepare() {
    (umask 077; mkdir -p "$1") && [ -O "$1" ] && [ ! -L "$1" ] || return 1
    program=$1/phalanx-$hash
    if is_complete "$program"; then touch -c "$program"; return 0; fi
    find "$1" -type f \( -name 'phalanx-*' -mtime +30 -o -name 'partial.*' -mtime +0 \) -exec rm -f {} +
    # The executable is sent only once, so a disk that is full must show before that.
    partial=$(mktemp "$1/partial.XXXXXX") && chmod 700 "$partial" && [ -x "$partial" ] &&
        head -c "$size" /dev/zero > "$partial" && return 0
    rm -f "$partial"; partial=
    return 1
}

# Sets $program to the host's own installation, or fails with the verdict $1 and the reason $2. Another version could
# give other results. The PATH of a command that ssh runs usually lacks the directories of pip and cargo.
use_installed() {
    other=
    for program in "$(command -v phalanx)" "$HOME/.local/bin/phalanx" "$HOME/.cargo/bin/phalanx"; do
        [ -f "$program" ] || continue
        found=$("$program" --version 2> /dev/null < /dev/null) || found='not a working executable'
        [ "$found" = "phalanx $version" ] && return 0
        other=", where $program is $found"
    done
    fail "$1" "$2; install phalanx $version in the PATH or ~/.local/bin of the host$other"
}

# Reads the executable from standard input into $program.
receive() {
    trap 'rm -f "$partial"' EXIT
    trap 'exit 1' HUP INT TERM PIPE
    report send-program
    head -c "$size" > "$partial" && is_complete "$partial" || fail failed "cannot copy the executable to ${program%/*}"
    # Another host may share the directory. Over NFS, replacing the file would crash that host's worker.
    ln "$partial" "$program" 2> /dev/null || is_complete "$program" || mv -f "$partial" "$program"
    rm -f "$partial"
}

report started
program=$shared partial=
if [ "$(uname -sm)" != "$system" ]; then
    use_installed unfit "the host runs $(uname -sm), but this executable is for $system"
elif is_complete "$program" ||
    prepare "${XDG_CACHE_HOME:-$HOME/.cache}/phalanx/bin" || prepare "${TMPDIR:-/tmp}/phalanx-bin-$(id -u)"; then
    [ -z "$partial" ] || receive
    "$program" --version > /dev/null < /dev/null || use_installed unfit \
        "this executable does not run on the host, which has $(getconf GNU_LIBC_VERSION 2> /dev/null || echo no glibc)"
else
    use_installed failed "no directory can hold the executable, neither in XDG_CACHE_HOME nor in TMPDIR"
fi

# With `GatewayPorts yes`, sshd ignores the tunnel's loopback address.
tunnel=$(printf '%s\n' "$@" | sed -n 's/^--reach=.*:\([0-9]*\);.*/\1/p')
[ -n "$tunnel" ] && grep -qs " 00000000:$(printf %04X "$tunnel") 00000000:0000 0A " /proc/net/tcp && report exposed

# Slurm signals every process, and kills the worker as soon as this shell has exited.
trap : HUP INT TERM
report send-token
# A background process of the login shell can keep the connection open, so the end is reported explicitly.
"$program" "$@" || fail failed "the worker exited with code $?"
report stopped
exit 0
