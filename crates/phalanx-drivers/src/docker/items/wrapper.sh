# The first process of an item's container. The kernel kills all others when it exits, so it waits for them.
# Arguments: the waits for detached processes and for writers in tenths of a second, the report file, the command.
(shift 3 && exec "$@")
code=$?
[ "$code" = 0 ] || [ "$code" = 143 ] || exit "$code"
waited=0
while :; do
    others='' open=''
    for process in /proc/[0-9]*; do
        [ "$process" = "/proc/$$" ] && continue
        others=yes
        read -r name 2>/dev/null <"$process/comm" && [ "$name" = sleep ] && continue
        for file in "$process"/fd/*; do
            [ "$file" -ef "/proc/$$/fd/1" ] && open=output
            [ "$file" -ef "/proc/$$/fd/2" ] && open=${open:-log}
        done
    done
    [ -n "$others" ] || exit "$code"
    if [ "$waited" -ge "$1" ] && [ "$code" = 0 ]; then
        case $(ls -l /proc/[0-9]*/fd/ 2>/dev/null) in *" ${3%/*}/"*) open=output ;; esac
        [ -n "$open" ] || break
    fi
    [ "$waited" -lt "$2" ] || break
    sleep 0.1
    waited=$((waited + 1))
done
printf %s "$open" >"$3" && exit "$code"
