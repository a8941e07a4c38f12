# A patch for the control nodes, which makes them run the programs in provision/.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: phalanx-control
  namespace: phalanx
spec:
  template:
    spec:
      containers:
        - name: phalanx
          # Built from the Containerfile in this directory.
          image: phalanx-kubectl:0.1.16
          env:
            - name: PHALANX_PROVISION_START
              value: /etc/phalanx-provision/start
            - name: PHALANX_PROVISION_STOP
              value: /etc/phalanx-provision/stop
            - name: PHALANX_PROVISION_STATUS
              value: /etc/phalanx-provision/status
            - name: PHALANX_PROVISION_TEMPORARY
              value: "true"
            - name: PHALANX_PROVISION_MAX
              value: "20"
            - name: PHALANX_PROVISION_IDLE
              value: 2m
          volumeMounts:
            - name: provision
              mountPath: /etc/phalanx-provision
              readOnly: true
      volumes:
        # Mode 0555.
        - name: provision
          configMap:
            name: phalanx-provision
            defaultMode: 365
