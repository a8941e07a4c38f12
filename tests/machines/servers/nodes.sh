# Starts the nodes of a strict cluster. A control node keeps its data in the directory of its name, which may be a mount.
export PHALANX_SOCKET=$TOP/c1.sock
(umask 077 && phalanx secret generate > secret && phalanx secret generate --worker secret > credential)

# agent NAME FLAG...
agent() {
    node=$1; shift
    phalanx agent --cluster test --node $node --socket $TOP/$node.sock --discover 127.0.0.1:7001 "$@" >> $node.log 2>&1 &
    agents="$agents $!"
}

# start_cluster NUMBER...: starts these control nodes, and a worker.
start_cluster() {
    agents=
    for number; do
        agent c$number --secret-file secret --strict-state --listen 127.0.0.1:700$number --data-dir $TOP/c$number/data
    done
    mkdir -p jobs
    agent w1 --role worker --worker-credential-file credential --resources cores=4 \
        --data-dir $TOP/w1 --drivers.process.programs sh --drivers.process.roots $TOP/jobs
}

# mount_image NAME: mounts the file system in NAME.img, and creates it if necessary.
mount_image() {
    [ -e $1.img ] || { truncate -s 600M $1.img && mkfs.ext4 -q -b 4096 -E lazy_itable_init=0 $1.img && mkdir $1; }
    mount -o loop $1.img $1 || give_up "mounting $1"
}
