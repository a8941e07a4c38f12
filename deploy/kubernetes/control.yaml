apiVersion: v1
kind: Service
metadata:
  name: phalanx-control
  namespace: phalanx
  labels:
    app.kubernetes.io/name: phalanx
    app.kubernetes.io/component: control
spec:
  clusterIP: None
  # Control nodes are ready when they have found each other, so they must be found before they are ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: phalanx
    app.kubernetes.io/component: control
  ports:
    # The name is what discovery looks for.
    - name: phalanx
      port: 7000
      targetPort: phalanx
      protocol: UDP
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: phalanx-control
  namespace: phalanx
  labels:
    app.kubernetes.io/name: phalanx
    app.kubernetes.io/component: control
spec:
  serviceName: phalanx-control
  replicas: 3
  # One after the other would wait for ever: the first one is ready when the others are there.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: phalanx
      app.kubernetes.io/component: control
  template:
    metadata:
      labels:
        app.kubernetes.io/name: phalanx
        app.kubernetes.io/component: control
    spec:
      serviceAccountName: phalanx-control
      # A node that leaves hands over its workers, for a minute at most, and lets its tasks stop.
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      # On three machines, or the cluster is no safer than one of them.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: phalanx
                  app.kubernetes.io/component: control
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: phalanx
              app.kubernetes.io/component: control
      containers:
        - name: phalanx
          image: phalanx:0.1.13
          args: ["agent", "--config", "/etc/phalanx/control.toml"]
          env:
            - name: PHALANX_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: PHALANX_SECRET_FILE
              value: /etc/phalanx-secret/secret
            # Callers may run no program here. Should you allow some, they gain no privileges. It is not in the ConfigMap, which Pods
            # of an earlier version read too while they are replaced.
            - name: PHALANX_DRIVERS_PROCESS_NO_NEW_PRIVILEGES
              value: "true"
          ports:
            - name: phalanx
              containerPort: 7000
              protocol: UDP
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
          resources:
            requests:
              cpu: 100m
              memory: 64Mi
            limits:
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: config
              mountPath: /etc/phalanx
              readOnly: true
            - name: secret
              mountPath: /etc/phalanx-secret
              readOnly: true
            - name: data
              mountPath: /var/lib/phalanx
            - name: run
              mountPath: /run/phalanx
      volumes:
        - name: config
          configMap:
            name: phalanx
        # Mode 0400. With fsGroup the group may read it as well, which the program mentions and accepts.
        - name: secret
          secret:
            secretName: phalanx
            defaultMode: 256
        - name: run
          emptyDir:
            medium: Memory
            sizeLimit: 1Mi
  # Generation, roster and peers: so a node that restarts is known, and knows the others.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 256Mi
---
# Two of three are a majority; a second one is not taken away before the first is back.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: phalanx-control
  namespace: phalanx
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: phalanx
      app.kubernetes.io/component: control
