# The device of the only control node refuses writes for a moment. Linux keeps the unwritten pages until the next mount.
# apt: e2fsprogs
# needs: /dev/loop-control
. "$HERE/servers/nodes.sh"

# The journal has a healthy device of its own, so that the file system stays writable.
mount_image volume
truncate -s 64M volume/journal && truncate -s 400M volume/data && mkdir c1
journal=$(losetup --find --show volume/journal) || give_up "the journal's device"
trap 'losetup --detach $journal' EXIT
mke2fs -q -b 4096 -O journal_dev $journal && mkfs.ext4 -q -b 4096 -E lazy_itable_init=0 -J device=$journal volume/data

boot() {
    mount -o loop,journal_path=$journal volume/data c1 || give_up "mounting"
    start_cluster 1
}

boot
await 60 phalanx state create && phalanx status --writable --wait 60s > /dev/null || give_up "the cluster"
phalanx batch run --name random -j 1 --range 1..3 --out first -- sh -c \
    'touch $0/started$1; until [ -e $0/go$1 ]; do sleep 0.1; done; head -c 20000 /dev/urandom > "$2"' $TOP {} {out} &
batch=$!

touch go1 go3
await 60 test -e first/1 -a -e started2 || give_up "the first item"
sync -f c1
chattr +i volume/data
touch go2
await 60 grep 'Input/output error' c1.log || give_up "no sync has failed"
chattr -i volume/data
wait $batch || fail "the batch"

kill $agents
wait
umount c1
boot
phalanx status --writable --wait 60s > /dev/null && phalanx batch get random second && diff -r first second ||
    fail "an acknowledged result is lost"
