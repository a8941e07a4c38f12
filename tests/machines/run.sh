#!/bin/sh
# Runs the tests with real servers: run.sh [--install] [--ci | PART_OF_A_NAME...]. With --install, installs their packages
# instead. ../README.md describes how to write a test.
HERE=$(dirname "$(readlink -f "$0")")
REPOSITORY=$(readlink -f "$HERE/../..")
TARGET=$(readlink -m "${CARGO_TARGET_DIR:-$REPOSITORY/target}")
PROGRAM=$(readlink -f "${PROGRAM:-$TARGET/debug/phalanx}")
TOOLS=${TOOLS:-$TARGET/machines}
export HERE REPOSITORY TOOLS
ISOLATE='unshare --net --mount --uts --pid --fork --kill-child --mount-proc'

header() { sed -n "s/^# $1: //p" "$test"; }

is_selected() {
    [ $# = 0 ] && return
    [ "$1" = --ci ] && { [ "$(header ci)" = yes ]; return; }
    for part; do case $name in *"$part"*) return 0 ;; esac; done
    return 1
}

# Prints the test's packages, one on each line after its source.
packages() {
    for source in apt conda pip; do
        for package in $(header $source) $([ $source = apt ] && echo iproute2 jq); do echo "$source $package"; done
    done
}

has_apt() { dpkg-query -W -f '${Status}' "$1" | grep -q 'ok installed'; }
has_conda() { ls "$TOOLS/conda/conda-meta/$1"-[0-9]*; }
has_pip() { "$TOOLS/venv/bin/python" -m pip show "$1"; }

# RUNLEVEL keeps the packages from starting their services.
apt() { DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 apt-get --yes --quiet --no-install-recommends "$@"; }
install_apt() { apt install "$1" || { apt update && apt install "$1"; }; }
install_conda() {
    [ -d "$TOOLS/conda" ] && verb=install || verb=create
    micromamba $verb --yes --quiet --prefix "$TOOLS/conda" --channel conda-forge "$1"
}
install_pip() {
    [ -d "$TOOLS/venv" ] || python3 -m venv "$TOOLS/venv"
    "$TOOLS/venv/bin/python" -m pip install --quiet --disable-pip-version-check "$1"
}

# Prints those of the packages on standard input that are not installed.
missing() {
    while read -r source package; do "has_$source" "$package" > /dev/null 2>&1 || echo "$source $package"; done
}

# Installs the packages on standard input. Fails if any of them fails.
install() {
    code=0
    while read -r source package; do
        "install_$source" "$package" < /dev/null || { echo "cannot install $package with $source"; code=1; }
    done
    return $code
}

# Prints the reason if the test cannot run.
obstacle() {
    $ISOLATE true 2> /dev/null || { echo "cannot create namespaces (run as root)"; return; }
    for path in $(header needs); do [ -e "$path" ] || { echo "$path is missing"; return; }; done
    absent=$(packages | missing | cut -d ' ' -f 2 | xargs)
    [ -z "$absent" ] || echo "lacks $absent (tests/machines/run.sh --install $name)"
}

run() (
    # The user `tester` may be unable to reach the executable where it was built.
    cd "$directory" && mkdir bin && touch bin/phalanx || exit
    for variable in $(env | sed -nE 's/^((PHALANX|SLURM|SBATCH|XDG)_\w*)=.*/\1/p'); do unset "$variable"; done
    [ -z "$(header conda)" ] || PATH=$TOOLS/conda/bin:$PATH
    [ -z "$(header pip)" ] || PATH=$TOOLS/venv/bin:$PATH
    PATH=$directory/bin:$PATH:/usr/sbin:/sbin timeout --foreground --signal KILL 1200 $ISOLATE \
        sh -c 'mount --bind "$1" bin/phalanx && . "$HERE/servers/common.sh" && . "$0"' "$test" "$PROGRAM"
)

if [ "$1" = --install ]; then
    shift
    needed=$(for test in "$HERE"/*_*.sh; do
        name=$(basename "$test" .sh)
        is_selected "$@" && packages
    done)
    [ -n "$needed" ] || { echo "no test matches $*"; exit 1; }
    echo "$needed" | sort -u | missing | install
    exit
fi

[ -x "$PROGRAM" ] || { echo "the executable is missing: build phalanx, or set PROGRAM"; exit 1; }
passed=0 failed=0 skipped=0
for test in "$HERE"/*_*.sh; do
    name=$(basename "$test" .sh)
    is_selected "$@" || continue
    reason=$(obstacle < /dev/null)
    if [ -n "$reason" ]; then
        echo "SKIPPED $name: $reason"
        skipped=$((skipped + 1))
        continue
    fi
    directory=$(mktemp -d "${TMPDIR:-/tmp}/px.XXXXXX") start=$(date +%s)
    trap '[ -n "$KEEP" ] || rm -rf "$directory"; exit 130' INT
    if run < /dev/null; then
        echo "passed $name in $(($(date +%s) - start)) s"
        passed=$((passed + 1))
    else
        tail -v -n 20 "$directory"/*.log 2> /dev/null
        echo "FAILED $name"
        failed=$((failed + 1))
    fi
    if [ -n "$KEEP" ]; then echo "kept $directory"; else rm -rf "$directory"; fi
done
echo "test result: done. $passed passed; $failed failed; $skipped ignored"
[ $failed = 0 ] && [ $((passed + skipped)) != 0 ]
