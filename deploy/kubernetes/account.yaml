# Control nodes discover each other through the EndpointSlices of their Service. They need no other permission.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: phalanx-control
  namespace: phalanx
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: phalanx-control
  namespace: phalanx
rules:
  - apiGroups: ["discovery.k8s.io"]
    resources: ["endpointslices"]
    verbs: ["get", "list", "watch"]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: phalanx-control
  namespace: phalanx
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: phalanx-control
subjects:
  - kind: ServiceAccount
    name: phalanx-control
    namespace: phalanx
