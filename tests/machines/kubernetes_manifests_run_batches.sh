# Follows docs/guides/kubernetes.md: the manifests run a batch, first on the Deployment and then on workers that are Jobs.
# apt: curl openssl procps
# conda: kubernetes-server kubernetes-client etcd coredns
. "$HERE/servers/kubernetes.sh"
. "$HERE/servers/kubelet.sh"
MANIFESTS=$REPOSITORY/deploy/kubernetes JOBS=$REPOSITORY/deploy/kubernetes/example/jobs
px() { in_pod phalanx-control-0 timeout 300 phalanx "$@"; }
roll_out() { k rollout status --timeout 5m $1 > /dev/null || fail "$1 is not ready"; }
has_none() { found=$(k get "$@" -o name) && [ -z "$found" ]; }

(umask 077; phalanx secret generate > secret && phalanx secret generate --worker secret > credential) &&
    kubectl apply -f "$MANIFESTS/namespace.yaml" &&
    k create secret generic phalanx --from-file=secret &&
    k create secret generic phalanx-worker --from-file=credential &&
    kubectl apply --warnings-as-errors -f "$MANIFESTS" || fail "the manifests are refused"
# There is no DNS yet, so the control nodes need the API server and the permissions of their account.
roll_out statefulset/phalanx-control
start_dns
roll_out deployment/phalanx-worker
output=$(px batch run --range 1..20 -k --upload /usr/bin/echo --script 'mktemp > /dev/null; ./echo "$item"') &&
    [ "$output" = "$(seq 20)" ] || fail "the Deployment's workers cannot run a batch"

sed 's/value: 2m/value: 10s/; s/value: "20"/value: "1"/' "$JOBS/control-patch.yaml" > patch.yaml
kubectl apply -f "$JOBS/role.yaml" &&
    k create configmap phalanx-provision --from-file="$JOBS/provision" &&
    k patch --warnings-as-errors statefulset phalanx-control --patch-file patch.yaml &&
    k scale deployment phalanx-worker --replicas 0 || fail "the example is refused"
roll_out statefulset/phalanx-control
await 120 has_none pods -l app.kubernetes.io/component=worker || fail "the Deployment's workers remain"

touch $K/unschedulable
px batch run -d --name jobs --range 1..20 -j 1 --lost-after 10s -- sh -c 'sleep 1; echo $1' sh || fail "the batch is refused"
explains_wait() { px batch describe jobs | grep 'kubectl describe'; }
await 120 explains_wait || fail "no pending Job is reported: $(px batch describe jobs)"
first=$(k get jobs -o 'jsonpath={.items[0].metadata.name}')
k get secret $first -o 'jsonpath={.data.token}' | base64 -d > token
rm $K/unschedulable
has_results() { px batch describe jobs -o json | jq -e '.succeeded > 0'; }
await 120 has_results || fail "the Job's worker runs no item"
! { k get jobs,pods -o json; ps -eww -o args; cat ./*.log; } | grep -qFf token || fail "the token is visible"

kill -9 $(pod_process $(k get pods -l job-name=$first -o 'jsonpath={.items[0].metadata.name}'))
px batch wait jobs && [ "$(px batch logs jobs -k)" = "$(seq 20)" ] || fail "no second Job has finished the batch"
k delete job $first || fail "the failed Job was not kept for its log"
await 180 has_none jobs,pods -l app.kubernetes.io/component=temporary-worker || fail "an idle Job remains"
await 60 has_none secrets --field-selector 'metadata.name!=phalanx,metadata.name!=phalanx-worker' || fail "a token remains"
