#!/bin/sh
# Compares batches in S3 with rclone and xargs, and measures the memory for a large object: s3.sh PROGRAM
# Needs root, curl, openssl, iproute2 and GNU time, and MinIO and rclone in PATH.
HERE=$(dirname "$(readlink -f "$0")")/../machines
if [ "$1" != --isolated ]; then
    directory=$(mktemp -d) && mkdir "$directory/bin" && cp "$1" "$directory/bin/phalanx" || exit
    script=$(readlink -f "$0")
    (cd "$directory" && PATH=$directory/bin:$PATH unshare --net --mount --uts --pid --fork --kill-child --mount-proc sh "$script" --isolated)
    code=$?
    rm -rf "$directory"
    exit $code
fi

. "$HERE/servers/common.sh"
. "$HERE/servers/s3.sh"
. "$HERE/servers/nodes.sh"
export RCLONE_CONFIG=/dev/null RCLONE_S3_PROVIDER=Minio RCLONE_S3_ENDPOINT=$AWS_ENDPOINT_URL
export RCLONE_S3_ACCESS_KEY_ID=$AWS_ACCESS_KEY_ID RCLONE_S3_SECRET_ACCESS_KEY=$AWS_SECRET_ACCESS_KEY
unset AWS_CA_BUNDLE

export PHALANX_DRIVERS_S3_ENDPOINTS=$AWS_ENDPOINT_URL
start_cluster 1 2 3
await 60 sh -c 'env | grep ^AWS_ | phalanx vault put s3' || give_up "the cluster"
unset PHALANX_DRIVERS_S3_ENDPOINTS

mkdir small
for number in $(seq 1000); do openssl rand -base64 75000 | head -c 100000 > small/$number; done
rclone copy small :s3:test/small || give_up "the objects"

seconds() { /usr/bin/time -f %e -o time.txt "$@" > run.log 2>&1 || fail "$(cat run.log)"; cat time.txt; }
for round in 1 2 3 4 5; do
    baseline=$(seconds sh -ec "rclone copy :s3:test/small in$round; mkdir out$round
        ls in$round | xargs -P 4 -n 1 sh -c 'gzip -c in$round/\$0 > out$round/\$0.gz'
        rclone copy out$round :s3:test/baseline$round")
    for route in --local ''; do
        set -- "$@" "$(seconds phalanx batch run $route -j 4 --each s3://test/small --out s3://test/batch$round$route \
            --stdout {}.gz -- sh -c 'gzip -c "$0"' {in})"
    done
    shift $(($# - 2))
    echo "round $round: rclone and xargs $baseline s, --local $1 s, cluster $2 s"
done

head -c 2000000000 /dev/urandom > large && rclone copyto large :s3:test/large/object || give_up "the large object"
for route in --local ''; do
    /usr/bin/time -f "2 GB ${route:-on the cluster}: %e s, peak of the command %M KiB" phalanx batch run $route \
        --each s3://test/large --out s3://test/copy$route -- sh -c 'cat "$0" > "$1"' {in} {out} || fail "the large object"
    rclone cat :s3:test/copy$route/object | cmp - large || fail "the copy differs"
done
for agent in $agents; do echo "peak of an agent: $(sed -n 's/^VmHWM:\s*//p' /proc/$agent/status)"; done
