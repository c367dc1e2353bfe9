apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: accord
spec:
  serviceName: accord-nodes
  # cluster.toml needs one [[node]] for each pod.
  replicas: 3
  # No pod becomes ready alone, so the default policy would never start the second one. Updates still replace one pod
  # at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: accord
  template:
    metadata:
      labels:
        app.kubernetes.io/name: accord
    spec:
      automountServiceAccountToken: false
      # The variables for a service named accord would begin with ACCORD_, like the node's own settings.
      enableServiceLinks: false
      # The longest wait of the preStop hook. Raise it if a node needs longer to catch up.
      terminationGracePeriodSeconds: 600
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # Lets the node write to its volume, and read its keys.
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: accord
      containers:
        - name: accord
          image: localhost/accord:0.5.0
          args: [serve]
          env:
            # As a variable, this also applies to commands in `kubectl exec`.
            - { name: ACCORD_NODE, value: hostname }
          ports:
            - { name: api, containerPort: 8081 }
            - { name: peer, containerPort: 9081 }
          # A node responds only once its store is open.
          startupProbe:
            httpGet: { scheme: HTTPS, port: api, path: /livez }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
            terminationGracePeriodSeconds: 30
          # This must not be /readyz: a restart does not bring a majority back.
          livenessProbe:
            httpGet: { scheme: HTTPS, port: api, path: /livez }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: { scheme: HTTPS, port: api, path: /readyz }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # A ready pod may still be catching up, so the next one waits before it stops. The service also needs a
            # moment to stop sending new connections.
            preStop:
              exec:
                command:
                  - accord
                  - cluster
                  - stoppable
                  - --wait
                  - --at-least=5s
                  - --urls=https://127.0.0.1:8081
                  - --ca-file=/etc/accord/ca.pem
          resources:
            requests: { cpu: "1", memory: 2Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            # No subPath: such a mount would not receive updates.
            - { name: config, mountPath: /etc/accord, readOnly: true }
            - { name: data, mountPath: /var/lib/accord }
      volumes:
        - name: config
          projected:
            # 0440 in octal.
            defaultMode: 288
            sources:
              - configMap: { name: accord }
              - secret: { name: accord }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
