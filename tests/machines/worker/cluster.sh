# A control node, a join token in the file `token`, and helpers for the tests of `phalanx worker`.
export PHALANX_SOCKET=/run/control.sock
(umask 077; phalanx secret generate > secret)
phalanx agent --cluster test --node control --secret-file secret --data-dir "$TOP/control" > control.log 2>&1 &
control=$!
await 30 phalanx invite workers --temporary --within 7d --reach 127.0.0.1:7000 --out token || give_up "the control node"

is_ready() { phalanx node ls | grep -q "^$1.* ready"; }
is_forgotten() { known=$(phalanx node ls && phalanx certificates) && ! echo "$known" | grep -q "^$1"; }
has() { phalanx batch describe "$1" -o json | jq -e "$2" > /dev/null; }
runs() { [ "$(cat /proc/[0-9]*/cmdline 2> /dev/null | tr '\0' ' ' | grep -o 'sleep 99[9]' | wc -l)" = "$1" ]; }
