# Configuration of the agents. For the secrets, see example/secret.yaml. Each node is named after its Pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: phalanx
  namespace: phalanx
data:
  control.toml: |
    cluster = "media"
    role = "control"
    # The Kubernetes API reports changes immediately. DNS is the fallback if the API is unavailable.
    discover = [
        "phalanx://phalanx-control;discover=kubernetes",
        "phalanx://phalanx-control.phalanx;discover=kubernetes-dns",
    ]
    # Must equal the replicas of the StatefulSet. An agent that misses the deadline exits and is restarted.
    expected-controls = 3
    form-deadline = "5m"
    probe = "0.0.0.0:7080"
  worker.toml: |
    cluster = "media"
    role = "worker"
    # DNS discovery needs no Kubernetes API permissions.
    discover = ["phalanx://phalanx-control.phalanx;discover=kubernetes-dns"]
    probe = "0.0.0.0:7080"
