# etcd, kube-apiserver (RBAC, Pod Security) and kube-controller-manager on 10.78.0.1. Source it after common.sh, with
# DIR/bin in PATH. There is no kubelet: `place_pod` gives a Pod a network, and kubelet.sh runs its command.
#   micromamba create -y -p DIR -c conda-forge kubernetes-server kubernetes-client etcd
K=$TOP/kubernetes
mkdir -p $K
# The API server refuses loopback addresses for itself and for endpoints.
ip link add pods type bridge && ip address add 10.78.0.1/24 dev pods && ip link set pods up
new_key="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
issue() {
    openssl req -x509 $new_key -CA $K/ca.crt -CAkey $K/ca.key -keyout $K/$1.key -out $K/$1.crt -subj "$2" \
        -addext basicConstraints=CA:FALSE -addext "$3"
}
{
    openssl req -x509 $new_key -keyout $K/ca.key -out $K/ca.crt -subj /CN=test-ca
    issue server /CN=apiserver subjectAltName=IP:10.78.0.1
    issue admin /O=system:masters/CN=admin extendedKeyUsage=clientAuth
    openssl ecparam -name prime256v1 -genkey -noout -out $K/accounts.key
} 2> $K/openssl.log
export KUBECONFIG=$K/config
cat > $KUBECONFIG <<END
apiVersion: v1
kind: Config
current-context: test
clusters:
- name: test
  cluster:
    server: https://10.78.0.1:6443
    certificate-authority: ca.crt
users:
- name: admin
  user:
    client-certificate: admin.crt
    client-key: admin.key
contexts:
- name: test
  context:
    cluster: test
    user: admin
END
etcd --data-dir $K/etcd --unsafe-no-fsync > $K/etcd.log 2>&1 &
start_apiserver() {
    kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 10.78.0.1 --advertise-address 10.78.0.1 \
        --tls-cert-file $K/server.crt --tls-private-key-file $K/server.key --client-ca-file $K/ca.crt \
        --authorization-mode RBAC --service-cluster-ip-range 10.79.0.0/24 \
        --service-account-issuer https://10.78.0.1:6443 --service-account-key-file $K/accounts.key \
        --service-account-signing-key-file $K/accounts.key >> $K/apiserver.log 2>&1 &
    APISERVER=$!
    await 180 curl -fs --cacert $K/ca.crt https://10.78.0.1:6443/readyz || give_up "kube-apiserver"
}
start_apiserver
kube-controller-manager --kubeconfig $KUBECONFIG --leader-elect=false --secure-port 0 \
    --controllers serviceaccount,statefulset,deployment,replicaset,endpointslice,disruption,job,garbagecollector \
    > $K/controllers.log 2>&1 &
echo '{"apiVersion":"v1","kind":"Node","metadata":{"name":"machine"}}' | kubectl create -f - > /dev/null
await 120 kubectl get serviceaccount default || give_up "kube-controller-manager"

# place_pod NAMESPACE POD N: reports the Pod as running at 10.78.0.N, which is in the network namespace podN.
place_pod() {
    ip netns add pod$3
    ip link add to-pod$3 type veth peer name eth0 netns pod$3 && ip link set to-pod$3 master pods up
    ip -n pod$3 address add 10.78.0.$3/24 dev eth0; ip -n pod$3 link set eth0 up; ip -n pod$3 link set lo up
    echo '{"apiVersion":"v1","kind":"Binding","metadata":{"name":"'$2'"},"target":{"kind":"Node","name":"machine"}}' |
        kubectl -n $1 create -f - > /dev/null
    kubectl -n $1 patch pod $2 --subresource status --type merge \
        -p '{"status":{"phase":"Running","podIP":"10.78.0.'$3'","podIPs":[{"ip":"10.78.0.'$3'"}]}}' > /dev/null
}
