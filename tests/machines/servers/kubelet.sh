# A substitute for the kubelet, for the namespace `phalanx`. Source it after kubernetes.sh. Each Pod's command runs with
# the Pod's user, environment variables, volumes and address, in a read-only root that has this machine's /usr.
# Resource limits and liveness probes are ignored, and containers are not restarted. The log of a Pod is $TOP/POD.log.
k() { kubectl -n phalanx "$@"; }
export K IMAGE_VARIABLES="PATH=/image:/usr/bin:/bin HOME=/ $(sed -n 's/^ENV //p' "$REPOSITORY/deploy/Containerfile")"

start_dns() {
    printf '%s\n' '. {' 'bind 10.78.0.1' 'kubernetes cluster.local {' "kubeconfig $KUBECONFIG test" '}' '}' > $K/Corefile
    coredns -conf $K/Corefile > $K/coredns.log 2>&1 &
}

# Prints the script that sets up the container in new namespaces. Fails while a Secret or ConfigMap is missing.
container_script() {
    echo "hostname $name; mount -t tmpfs -o mode=755 root $P/root; cd $P/root"
    echo "mkdir etc tmp proc image; touch image/phalanx image/kubectl; mount -t proc proc proc"
    echo "echo nameserver 10.78.0.1 > etc/resolv.conf"
    for path in /usr /bin /lib* /dev; do echo "mkdir .$path; mount --rbind -o ro $path .$path"; done
    for program in phalanx kubectl; do echo "mount --bind $(command -v $program) image/$program"; done
    k get secrets,configmaps -o json | jq -r -f "$HERE/servers/container.jq" $P/pod.json -
}

report_pod() {
    k patch pod $name --subresource status \
        -p '{"status":{"phase":"'$1'","conditions":[{"type":"Ready","status":"'$2'"}]}}'
}

# Pods stay pending while the file $K/unschedulable exists.
run_pod() {
    await 600 test ! -e $K/unschedulable
    k get pod $name -o json > $P/pod.json && place_pod phalanx $name $address || return
    until container_script > $P/start; do sleep 1; done
    nsenter --net=/run/netns/pod$address unshare --mount --uts --pid --fork sh -e $P/start >> $TOP/$name.log 2>&1 &
    echo $! > $K/pods/$name.pid
    probe=$(jq -r '.spec.containers[0] | (.readinessProbe.httpGet | values) as $get |
        .ports[] | select(.name == $get.port) | "\(.containerPort)\($get.path)"' $P/pod.json)
    { [ -z "$probe" ] || await 300 curl -fs http://10.78.0.$address:$probe; } && report_pod Running True
    if wait $!; then report_pod Succeeded False; else report_pod Failed False; fi
}

# Prints the ID of a Pod's first process.
pod_process() { pgrep -P "$(cat $K/pods/$1.pid)"; }
# in_pod POD COMMAND...: like `kubectl exec`.
in_pod() {
    process=$(pod_process $1) && shift &&
        nsenter -t $process -n -m -p -r -w -S 10001 -G 10001 /usr/bin/env -i $(xargs -0 < /proc/$process/environ) "$@"
}

address=9
k get pods --watch -o 'jsonpath={.metadata.name} {.metadata.uid} {.status.phase} {.metadata.deletionTimestamp}{"\n"}' |
    while read -r name uid phase deleted; do
        P=$K/pods/$uid
        case $phase/$deleted in
            Pending/) [ -e $P ] || { mkdir -p $P/root; address=$((address + 1)); run_pod & } ;;
            Running/?*) [ -e $P/stopped ] || { kill $(pod_process $name) && touch $P/stopped; } ;;
            */?*) [ -e $P/deleted ] || { touch $P/deleted; k delete pod $name --force --wait=false; } ;;
        esac
    done > $TOP/kubelet.log 2>&1 &
