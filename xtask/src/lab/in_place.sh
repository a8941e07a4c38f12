# The checks of `cargo xtask lab in-place`. prelude.sh runs first.
timeout=120 interval=0.3 items=150
trap '[ $? = 0 ] || tail -n 5 "$directory"/*/node.log >&2' EXIT

field() { on laptop1 phalanx batch describe pile -o json | python3 -c "import json, sys; print(json.load(sys.stdin)['$1'])"; }
has_results() { (($(field succeeded) >= $1)); }
runs_programs() { on laptop1 phalanx exec "$1" -n -- true; }
w3_is_idle() { ! ps -o comm= $(ip netns pids "phalanx-lab-$LAB_NAME.host6") | grep -qx bash; }

# Fails if a visible file is partial. An output is its input, and then the worker and the attempt that wrote it.
check_visible_files() {
    for file in mnt/out/*; do
        [ -e "$file" ] || continue
        cmp -n 300000 "$file" "mnt/in/${file##*/}"
        tail -c +300001 "$file" | grep -Eqx 'w[123] [0-9]+'
    done
}

step "the workers may write below /mnt"
for worker in w1 w2 w3 w4; do
    on $worker sed -i 's|^roots = \[\(.*\)\]|roots = [\1, "/mnt"]|' .config/phalanx/worker.toml
    lab stop $worker
    lab start $worker
done
for worker in w1 w2 w3 w4; do eventually runs_programs $worker; done
on laptop1 bash -ec "mkdir /mnt/in; for n in \$(seq $items); do head -c 300000 /dev/urandom > /mnt/in/\$n; done"

step "a submitter without the mount is refused"
if on laptop2 phalanx batch run --in-place --out /mnt/out --script 'echo > "$out"' ::: 1 2> refusal; then false; fi
grep -q 'mount the same file system' refusal

step "the batch starts, and the worker without the mount is named"
on laptop1 phalanx batch run --name pile --in-place --each /mnt/in --out /mnt/out --detach \
    --script 'cat "$in" > "$out"; sleep 2; echo "$(uname -n) $PHALANX_ATTEMPT" >> "$out"'
eventually has_results 10
on laptop1 phalanx batch describe pile > description
grep -q 'mount the same file system.*(w4)' description

step "a worker is killed, and another is frozen until its items have run elsewhere"
lab kill w2
lab freeze w1
eventually has_results $(($(field succeeded) + 20))
check_visible_files
lab start w2
lab thaw w1

step "the scheduler is killed"
eventually has_results $((items / 2))
scheduler=$(field scheduler)
lab kill "$scheduler"
eventually has_results $((items * 2 / 3))
check_visible_files
lab start "$scheduler"

step "every worker is killed, and with it the one that saves the files"
lab kill w1 w2 w3
check_visible_files
lab start w1 w2 w3

step "the last items finish while a worker is frozen"
lab freeze w3
on laptop1 timeout 300 phalanx batch wait pile
lab thaw w3
eventually runs_programs w3
eventually w3_is_idle

step "each file is that of the recorded attempt, and nothing else is left"
check_visible_files
diff <(ls -A mnt/out | sort) <(seq $items | sort)
on laptop1 phalanx batch items pile -o json > items.json
python3 - $items << 'END'
import json, pathlib, sys
items = json.load(open("items.json"))
assert len(items) == int(sys.argv[1])
for item in items:
    written = pathlib.Path("mnt/out", item["values"][0].rpartition("/")[2]).read_bytes()[300000:].decode()
    assert written == f"{item['worker']} {item['attempt']}\n", (item, written)
assert any(item["attempt"] > 1 for item in items)
END
[ -z "$(ls -A w4/mnt)" ]
step passed
