# Lets control nodes start workers as Jobs. A Job can mount any Secret, so keep other workloads out of this namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: phalanx-provision
  namespace: phalanx
rules:
  - apiGroups: ["batch"]
    resources: ["jobs"]
    verbs: ["create", "get", "list", "delete"]
  - apiGroups: [""]
    resources: ["secrets"]
    verbs: ["create"]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: phalanx-provision
  namespace: phalanx
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: phalanx-provision
subjects:
  - kind: ServiceAccount
    name: phalanx-control
    namespace: phalanx
