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
  # Control nodes become ready only after they discover each other, so unready Pods must be discoverable.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: phalanx
    app.kubernetes.io/component: control
  ports:
    # Discovery looks up the port by this name.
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
  # Ordered startup would deadlock, because the first Pod is not ready until the others have started.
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
      # On shutdown, a control node hands over its workers (up to a minute) and stops its own tasks.
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      # Use three different machines, so that the cluster survives the loss of one.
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
          image: phalanx:0.1.16
          args: ["agent", "--config", "/etc/phalanx/control.toml"]
          env:
            - name: PHALANX_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: PHALANX_SECRET_FILE
              value: /etc/phalanx-secret/secret
            # A Pod with an empty volume waits for the cluster state. Three empty Pods create a strict cluster together.
            # Pods of an older version would refuse this key in the ConfigMap.
            - name: PHALANX_STRICT_STATE
              value: "true"
            # The process driver is disabled by default. If you enable it, this setting prevents programs from gaining
            # privileges. It is not in the ConfigMap because Pods of an older version also read that during a rolling
            # upgrade.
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
              memory: 256Mi
            limits:
              # A control node also holds the stored MQTT messages in memory: up to 512 MiB, and 256 MiB of retained ones.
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
        # Mode 0400. fsGroup also makes the file group-readable, which the agent reports but accepts.
        - name: secret
          secret:
            secretName: phalanx
            defaultMode: 256
        - name: run
          emptyDir:
            medium: Memory
            sizeLimit: 1Mi
  # Holds the cluster state and the files of batches. The state's quota is an eighth of the volume, up to 2 GiB.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 20Gi
---
# Evict one control node at a time, so that two of the three remain as a majority.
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
