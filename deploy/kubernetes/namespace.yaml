# The namespace of all these resources. If you rename it, also change the discovery addresses in config.yaml.
apiVersion: v1
kind: Namespace
metadata:
  name: phalanx
  labels:
    pod-security.kubernetes.io/enforce: restricted
