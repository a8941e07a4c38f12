# One temporary worker. `start` fills in its name.
apiVersion: batch/v1
kind: Job
metadata:
  name: WORKER_NAME
  labels:
    app.kubernetes.io/name: phalanx
    app.kubernetes.io/component: temporary-worker
spec:
  # A name and a token work once, so the control node replaces a failed worker with a new Job.
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        app.kubernetes.io/name: phalanx
        app.kubernetes.io/component: temporary-worker
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: phalanx
          image: phalanx:0.1.16
          args:
            - worker
            - --node=WORKER_NAME
            - --join-file=/etc/phalanx-join/token
            # The token has the addresses of the control nodes' Pods, which change when those are replaced.
            - --reach=phalanx-control.phalanx.svc.cluster.local:7000
            - --allow-programs=sh,bash
            - --allow-uploads
          # The worker offers its limits to batches.
          resources:
            limits:
              cpu: "4"
              memory: 8Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: token
              mountPath: /etc/phalanx-join
              readOnly: true
            - name: tmp
              mountPath: /tmp
      volumes:
        # Mode 0400.
        - name: token
          secret:
            secretName: WORKER_NAME
            defaultMode: 256
        # Holds the worker's state and the files of its items.
        - name: tmp
          emptyDir:
            sizeLimit: 20Gi
