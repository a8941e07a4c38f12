# The start of each script that tests a lab. xtask has started the lab, and selects it with LAB_NAME.
set -Eeu
xtask=$1 directory=$2
trap 'echo "the script failed in line $LINENO ${BASH_LINENO[*]}: $BASH_COMMAND" >&2' ERR
cd "$directory"

lab() { "$xtask" lab "$@"; }
on() { lab run "$1" -- "${@:2}"; }
step() { printf '%4d s  %s\n' $SECONDS "$1"; }
# Repeats a command every $interval seconds until it succeeds, for up to $timeout seconds.
eventually() {
    local deadline=$((SECONDS + timeout))
    while ((SECONDS < deadline)); do "$@" > /dev/null 2>&1 && return; sleep "$interval"; done
    "$@"
}
