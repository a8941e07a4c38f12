# Usage: bash cpu-time.sh LOG COMMAND…
# Runs the command, and appends its user time, its system time and the name of the test, if it is one, to the log.
TIMEFORMAT="%U %S $NEXTEST_BINARY_ID $NEXTEST_TEST_NAME"
{ time "${@:2}" 2>&3 3>&-; } 3>&2 2>> "$1"
