# A batch with files and a share runs in Podman's containers, and a second run takes its results from the cache.
# apt: podman runc busybox-static
cd $HOME && mkdir -p image/bin in reference
export CONTAINERS_CONF=$TOP/containers.conf DOCKER_HOST=unix://$TOP/podman.sock
printf '[containers]\ndefault_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]\n' > $CONTAINERS_CONF
PODMAN="podman --root $TOP/data --runroot /run/podman --storage-driver vfs --cgroup-manager cgroupfs --runtime runc"

cp /bin/busybox image/bin && ln -s busybox image/bin/sh && echo 'in the image' > image/mark
tar -C image -c . | $PODMAN import - localhost/tools:1 > $TOP/import.log 2>&1 || give_up "the image"
image=$($PODMAN inspect --format '{{index .RepoDigests 0}}' localhost/tools:1)
$PODMAN system service --time 0 $DOCKER_HOST > $TOP/podman.log 2>&1 &
await 30 podman --url $DOCKER_HOST version || give_up "podman"

for name in in/1 in/2 'in/a b' reference/data; do head -c 300000 /dev/urandom > "$name"; done

# Each result ends with a random number, which repeats only if the result comes from the cache.
run() {
    timeout 120 phalanx batch run --local --image $image --cache --share reference --each in --out $1 -- \
        /bin/sh -c 'cat /mark reference/data "$0" /proc/sys/kernel/random/uuid > "$1"' {in} {out} 2>> $TOP/run.log ||
        fail "the batch for $1"
    for name in 1 2 'a b'; do
        cat image/mark reference/data "in/$name" > expected
        head -c -37 "$1/$name" | cmp - expected || fail "$1/$name differs"
    done
}

run first
echo changed >> in/2; run second
cmp first/1 second/1 && cmp 'first/a b' 'second/a b' || fail "cached items ran again"
echo changed >> reference/data; run third
[ -z "$($PODMAN ps --all --quiet)" ] || fail "containers are left"
