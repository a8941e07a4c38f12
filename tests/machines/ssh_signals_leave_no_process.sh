# After Ctrl-C or SIGKILL, no process remains, even if an item ignores SIGTERM. No token is visible meanwhile.
# apt: openssh-server openssh-client procps
. "$HERE/servers/sshd.sh"
cd $HOME
item='trap "" TERM; setsid sleep 600 & touch ~/on-$(hostname); wait'
is_clean() { hosts_are_clean h1 h2 && ! pgrep -x -r R,S,T 'ssh|phalanx'; }
for mode in batch dev; do
    for signal in INT:130 KILL:137; do
        rm -f on-*
        if [ $mode = batch ]; then
            start run.log batch run --ssh 1/h1,1/h2 --range 1..9 -- sh -c "$item"
        else
            start run.log dev --ssh 1/h1,1/h2 --workers 0
            await 120 grep 'is ready' $TOP/run.log || fail "dev did not start"
            # The second run resumes the batch of the first.
            [ $signal = KILL:137 ] || { signal=INT:0; as_tester phalanx batch run -d --range 1..9 -- sh -c "$item"; }
        fi
        await 120 test -e on-h1 -a -e on-h2 || fail "$mode: a host ran nothing"
        ! ps axeww | grep -E 'phalanx-[a-z0-9-]*[A-Za-z0-9_-]{100}' || fail "a token is visible"
        ! { ss -Hltun; ip netns exec h1 ss -Hltun; } | grep -vE '127.0.0.1:|:22 ' || fail "a port is open"
        kill -${signal%:*} -$pid
        wait $pid
        [ $? = ${signal#*:} ] || fail "$mode, $signal: wrong exit code"
        await 30 is_clean || fail "$mode, $signal: $(ps ax)"
    done
done
