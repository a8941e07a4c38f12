# On a file system that ignores case, no download replaces a file whose name differs only in case.
# ci: yes
# apt: exfat-fuse exfatprogs
# needs: /dev/fuse /dev/loop-control
cd $HOME && mkdir in mac
truncate -s 32M image && mkfs.exfat image > /dev/null && mount -t exfat-fuse -o loop image mac || give_up "exFAT"
echo upper > in/A; echo lower > in/a; echo other > in/b
refuses() { ! timeout 60 phalanx "$@" 2> $TOP/run.log && grep 'case-sensitive' $TOP/run.log || fail "$*"; }

# Checks that a directory has the file b, and one of the other two with its own content. The third is kept aside.
is_intact() {
    [ "$(ls $1 | wc -l)" = 2 ] && [ "$(ls $1/.replaced/item-* | wc -l)" = 1 ] || fail "$1 contains $(ls -A $1)"
    for name in $(ls $1); do cmp $1/$name in/$name || fail "$1/$name differs"; done
}

refuses batch run --local --each in --out mac/items -- cp {in} {out}; is_intact mac/items
refuses batch run --local --range 1..1 --out mac/one -- cp ~/in/A ~/in/a ~/in/b {outdir}; is_intact mac/one
phalanx batch run --local --each in --out linux -- cp {in} {out} && diff -r in linux || fail "a case-sensitive directory"

# exFAT reports every file as executable, which must not make a repeated result look different.
for run in 1 2; do
    phalanx batch run --local --strict --range 1..1 --out mac/data --stdout {} -- echo || fail "run $run"
done
[ "$(ls -A mac/data)" = 1 ] || fail "an equal file was replaced"

phalanx batch run --local --each mac/data --out mac/DATA -- cp {in} {out} 2>&1 | grep 'would replace' ||
    fail "another spelling of the input directory"
phalanx batch run --local --each in --out IN -- cp {in} {out} || fail "two directories that differ in case"

cat > agent.toml <<END
cluster = "test"
node = "node"
listen = "127.0.0.1:0"
[drivers.files]
read = ["home=$HOME"]
[drivers.data]
directory = "$HOME/objects"
bytes-max = "16MiB"
END
PHALANX_SECRET=$(phalanx secret generate) phalanx agent --config agent.toml > $TOP/agent.log 2>&1 &
await 30 phalanx cp node:home/in/b b || give_up "the agent"
refuses cp -r node:home/in mac/copy
[ ! -e mac/copy ] || fail "a part of the copy exists"

phalanx data create set --replicas 1 && phalanx data put -r set/in in || give_up "the data set"
refuses data get -r set/in mac/objects
[ -z "$(ls -A mac/objects)" ] || fail "some objects were downloaded"

phalanx data put -r set/top/mac/nested in || give_up "the nested objects"
refuses data get -r set/top $HOME
[ ! -e mac/nested ] || fail "some objects were downloaded below the mount point"
for run in 1 2; do
    phalanx data get -r set/top tree && diff -r in tree/mac/nested || fail "a case-sensitive tree in run $run"
done
