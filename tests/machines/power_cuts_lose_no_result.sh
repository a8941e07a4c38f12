# All nodes lose power three times during a batch. Every result that was visible before stays as it was.
# apt: e2fsprogs xfsprogs
# needs: /dev/loop-control
. "$HERE/servers/nodes.sh"

boot() {
    for disk in c1 c2 c3; do mount_image $disk; done
    start_cluster 1 2 3
    phalanx status --writable --wait 90s > /dev/null || fail "the cluster does not start"
}

# A file system that is shut down writes neither its journal nor its cached pages.
cut_power() {
    kill -STOP $agents
    for disk in c1 c2 c3; do xfs_io -x -c shutdown $disk || give_up "shutting down $disk"; done
    kill -KILL $agents
    wait
    umount c1 c2 c3 || give_up "unmounting"
}

has_results() { phalanx batch logs random > seen.$1; [ "$(wc -l < seen.$1)" -ge $1 ]; }

boot
phalanx batch run --name random --range 1..600 --retries 5 --detach -- \
    sh -c 'head -c $(($1 * 7919 % 300000)) /dev/urandom > "$2"; sleep 0.1; echo "$(md5sum < "$2" | cut -c 1-32)  $1"' \
    sh {} {out} || give_up "the batch"
for count in 50 200 350; do
    await 180 has_results $count || fail "fewer than $count results"
    cut_power
    boot
done

phalanx batch wait random && phalanx batch get random out --strict || fail "the download"
has_results 600 && cd out && md5sum --check --quiet ../seen.* || fail "a result has changed"
