# On a file system that ignores case, no download replaces a file whose name differs only in case.
# ci: yes
# apt: exfat-fuse exfatprogs
# needs: /dev/fuse /dev/loop-control
cd $HOME && mkdir in mac
truncate -s 32M image && mkfs.exfat image > /dev/null && mount -t exfat-fuse -o loop image mac || give_up "exFAT"
echo upper > in/A; echo lower > in/a; echo other > in/b
refuses() { ! timeout 60 phalanx "$@" 2> $TOP/run.log && grep 'case-sensitive' $TOP/run.log || fail "$*"; }

# Checks that a directory has the file b, and one of the other two with its own content.
is_intact() {
    [ "$(ls -A $1 | wc -l)" = 2 ] || fail "$1 contains $(ls -A $1)"
    for name in $(ls $1); do cmp $1/$name in/$name || fail "$1/$name differs"; done
}

refuses batch run --local --each in --out mac/items -- cp {in} {out}; is_intact mac/items
refuses batch run --local --range 1..1 --upload in --out mac/one -- cp in/A in/a in/b {outdir}; is_intact mac/one
phalanx batch run --local --each in --out linux -- cp {in} {out} && diff -r in linux || fail "a case-sensitive directory"

cat > agent.toml <<END
cluster = "test"
node = "node"
listen = "127.0.0.1:0"
[drivers.files]
read = ["home=$HOME"]
END
PHALANX_SECRET=$(phalanx secret generate) phalanx agent --config agent.toml > $TOP/agent.log 2>&1 &
await 30 phalanx cp node:home/in/b b || give_up "the agent"
refuses cp -r node:home/in mac/copy
[ ! -e mac/copy ] || fail "a part of the copy exists"
