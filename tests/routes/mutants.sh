#!/bin/sh
# Checks that compare.py fails if any one rule is switched off: mutants.sh PROGRAM
# The program must be built with RUSTFLAGS='--cfg phalanx_planted'.
here=$(dirname "$(readlink -f "$0")")
program=$(readlink -f "$1")
top=$(mktemp -d) && cd "$top" || exit
export XDG_RUNTIME_DIR=$top

"$program" dev --workers 1 --data-dir cluster > /dev/null 2>&1 &
cluster=$!
trap 'kill $cluster; wait; rm -rf "$top"' EXIT
"$program" status --cluster local-dev --wait 60s > /dev/null || exit

# compare MUTANT ROUTE
compare() {
    XDG_CACHE_HOME=$(mktemp -d -p "$top") PHALANX_PLANTED=$1 python3 -B "$here/compare.py" "$program" 1 "$2" > log 2>&1
}

# check ROUTE MUTANT...
check() {
    route=$1; shift
    compare none "$route" || { cat log; exit 1; }
    for mutant; do
        if compare "$mutant" "$route"; then
            echo "SURVIVED $mutant"
            code=1
        else
            echo "caught $mutant in $(grep '^seed' log | tail -n 1)"
        fi
    done
}

code=0
check --local cache-ignores-after replicates-share-a-result refresh-reuses dependencies-are-ignored \
    untracked-paths-pass path-without-libraries locale-is-dropped items-inherit-all-variables items-inherit-the-umask \
    items-share-the-directory uploads-include-git inputs-lose-their-times names-by-position numbers-are-not-padded \
    repeats-share-a-name order-of-arrival only-final-steps empty-directories-vanish private-files-open \
    colliding-results-vanish results-replace-inputs obsolete-results-stay strict-accepts-other-files
check '--ssh :' launcher-leaves-traces
check "--socket $top/phalanx-dev/cluster.sock" strict-get-accepts-failures
exit $code
