# How the two Secrets look. This file is an example: it is not applied along with the others, and the agents refuse these
# values. `docs/guides/deployment.md` makes real ones with `kubectl create secret`, so that they are in no file.
#
# The cluster's secret, for control nodes only: `phalanx secret generate`.
apiVersion: v1
kind: Secret
metadata:
  name: phalanx
  namespace: phalanx
type: Opaque
stringData:
  secret: replace-with-the-output-of-phalanx-secret-generate
---
# What workers have instead: `phalanx secret generate --worker FILE-WITH-THE-SECRET`.
apiVersion: v1
kind: Secret
metadata:
  name: phalanx-worker
  namespace: phalanx
type: Opaque
stringData:
  credential: replace-with-the-output-of-phalanx-secret-generate-worker
