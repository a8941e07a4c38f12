# Workers find a control node that appears after the API server has restarted, through a Service and through labels.
# apt: curl openssl
# conda: kubernetes-server kubernetes-client etcd
. "$HERE/servers/kubernetes.sh"
export PHALANX_SECRET=$(phalanx secret generate) PHALANX_CLUSTER=test
start_worker() {
    phalanx agent --role worker --node $1 --socket /run/$1.sock --discover "$2" > $1.log 2>&1 &
    await 60 test -S /run/$1.sock || give_up "the worker $1"
}
kubectl run control --image none && kubectl expose pod control --port 7000 --cluster-ip None || give_up "the Service"
kubectl create token default > token
start_worker by-service 'phalanx://control.default;discover=kubernetes'
start_worker by-label 'phalanx://;discover=kubernetes;selector=run=control'
start_worker denied \
    "phalanx://control.default;discover=kubernetes;api=https://10.78.0.1:6443;token-file=$TOP/token;ca-file=$K/ca.crt"
await 60 grep -q endpointslices denied.log || fail "the missing permission is not reported"

kill -9 $APISERVER && wait $APISERVER 2> /dev/null
start_apiserver
place_pod default control 10
nsenter --net=/run/netns/pod10 phalanx agent --node control --socket /run/control.sock > control.log 2>&1 &
for worker in by-service by-label; do
    phalanx status --socket /run/$worker.sock --wait 3m > /dev/null || fail "$worker has not found the control node"
done
