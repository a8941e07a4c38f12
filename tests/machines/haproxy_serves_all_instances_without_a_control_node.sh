# Follows the service tutorial, with its own files and commands, until HAProxy runs. Then kills the control node.
# apt: haproxy curl python3
# ci: yes
sed '/^## Change the service/q' "$REPOSITORY/docs/tutorials/service.md" | awk '
    /^```/ { file = ""; opened = NR; next }
    NR == opened + 1 && /^# .*\./ { file = $2 }
    file { print > file }
    /^[$>] / { print substr($0, 3) (/shop-control.toml/ ? " control=$!" : "") > "steps.sh" }'
. ./steps.sh > steps.log 2>&1

all_respond() { [ "$(for _ in $(seq 8); do get || echo failed; done | sort -u | cut -d ' ' -f 1 | xargs)" = "Hello Hello Hello Hello" ]; }
await 30 all_respond || fail "not all four instances get requests"

# By default, HAProxy drops its servers after 30 seconds without an answer from DNS.
kill -KILL $control || give_up "the control node"
has_failed() { ! all_respond; }
! await 45 has_failed || fail "requests fail without the control node"
