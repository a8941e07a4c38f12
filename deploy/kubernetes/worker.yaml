# These workers have no persistent state or stable names. When a Pod is deleted, a new worker replaces it immediately.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: phalanx-worker
  namespace: phalanx
  labels:
    app.kubernetes.io/name: phalanx
    app.kubernetes.io/component: worker
spec:
  replicas: 3
  selector:
    matchLabels:
      app.kubernetes.io/name: phalanx
      app.kubernetes.io/component: worker
  template:
    metadata:
      labels:
        app.kubernetes.io/name: phalanx
        app.kubernetes.io/component: worker
    spec:
      # Workers use DNS discovery and never call the Kubernetes API.
      automountServiceAccountToken: false
      # Keep this at least 15 s above the longest stop-grace of your jobs (30 s by default).
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: phalanx
              app.kubernetes.io/component: worker
      containers:
        - name: phalanx
          image: phalanx:0.1.16
          args: ["agent", "--config", "/etc/phalanx/worker.toml"]
          env:
            - name: PHALANX_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Unlike the cluster secret, the worker credential cannot be used to impersonate a control node.
            - name: PHALANX_WORKER_CREDENTIAL_FILE
              value: /etc/phalanx-worker/credential
            # Operators may run any program of the image, and that program can read the worker credential. These
            # settings are not in the ConfigMap, because Pods of an older version read that during a rolling upgrade.
            - name: PHALANX_DRIVERS_PROCESS_PROGRAMS
              value: sh,bash
            - name: PHALANX_DRIVERS_PROCESS_RUN_UPLOADS
              value: "true"
            - name: PHALANX_DRIVERS_PROCESS_ROOTS
              value: /work
            - name: PHALANX_DRIVERS_PROCESS_NO_NEW_PRIVILEGES
              value: "true"
          ports:
            - name: probe
              containerPort: 7080
              protocol: TCP
          readinessProbe:
            httpGet:
              path: /ready
              port: probe
            periodSeconds: 5
            timeoutSeconds: 2
          livenessProbe:
            httpGet:
              path: /live
              port: probe
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # The worker offers its limits to batches. Without them, it would offer the whole machine.
          resources:
            limits:
              cpu: "1"
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: config
              mountPath: /etc/phalanx
              readOnly: true
            - name: credential
              mountPath: /etc/phalanx-worker
              readOnly: true
            - name: data
              mountPath: /var/lib/phalanx
            - name: run
              mountPath: /run/phalanx
            - name: work
              mountPath: /work
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: config
          configMap:
            name: phalanx
        # Mode 0400. fsGroup also makes the file group-readable, which the agent reports but accepts.
        - name: credential
          secret:
            secretName: phalanx-worker
            defaultMode: 256
        # The agent cannot see these limits, and Kubernetes evicts a Pod that exceeds one. Raise them for large files.
        - name: work
          emptyDir:
            sizeLimit: 10Gi
        - name: tmp
          emptyDir:
            sizeLimit: 10Gi
        - name: data
          emptyDir:
            sizeLimit: 10Gi
        - name: run
          emptyDir:
            medium: Memory
            sizeLimit: 1Mi
