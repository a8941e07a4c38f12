# A pipeline runs on the hosts of a file, and a second run takes its results from the local cache.
# apt: openssh-server openssh-client procps
. "$HERE/servers/sshd.sh"
cd $HOME && mkdir in
for n in 1 2 3; do head -c 400000 /dev/urandom > in/$n; done
printf 'h1 # the first\r\n2/h2\r\n:\r\n' > hosts.txt
printf '#!/bin/sh\necho >> ~/runs; cp "$1" "$2"\n' > copy.sh && chmod +x copy.sh
cat > steps.toml <<'END'
[steps.copy]
each = "in/"
upload = ["copy.sh"]
command = ["./copy.sh", "{in}", "{out}"]

[steps.join]
after = ["copy"]
command = ["sh", "-c", "cat $1/copy/* > $2/all", "sh", "{inputs}", "{outdir}"]
END
run() { as_tester timeout 120 phalanx batch run --ssh @hosts.txt --cache -f steps.toml "$@" 2>> $TOP/run.log; }
for runs in 3 4; do
    run --out out$runs || fail "the pipeline"
    cat in/* | cmp - out$runs/join/all || fail "the output differs"
    diff -r in out$runs/.steps/copy || fail "the files of the earlier step differ"
    [ "$(wc -l < runs)" = $runs ] || fail "cached items ran again"
    echo changed >> in/2
done
run --dry-run | grep '1 item would run, 2 cached' || fail "the dry run"
