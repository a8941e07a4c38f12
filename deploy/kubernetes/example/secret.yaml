# An example of the two Secrets. This file is not applied with the other manifests, and the agents reject its
# placeholder values. `docs/guides/kubernetes.md` creates the real Secrets with `kubectl create secret`, which keeps
# them out of manifests.
#
# The cluster secret, for control nodes only: `phalanx secret generate`.
apiVersion: v1
kind: Secret
metadata:
  name: phalanx
  namespace: phalanx
type: Opaque
stringData:
  secret: replace-with-the-output-of-phalanx-secret-generate
---
# The worker credential, derived from the secret: `phalanx secret generate --worker FILE-WITH-THE-SECRET`.
apiVersion: v1
kind: Secret
metadata:
  name: phalanx-worker
  namespace: phalanx
type: Opaque
stringData:
  credential: replace-with-the-output-of-phalanx-secret-generate-worker
