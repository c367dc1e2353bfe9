apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: accord-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 50Gi }
---
# Takes a backup every hour, and then verifies and prunes the backups. The image has no shell, so each step is a container.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: accord-backup
spec:
  schedule: "17 * * * *"
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 1800
  jobTemplate:
    spec:
      # A retry would hide the failure that reports a damaged backup. The next run replaces that backup.
      backoffLimit: 0
      # A run that hangs would block all later ones.
      activeDeadlineSeconds: 21600
      template:
        metadata:
          labels:
            # The services and the disruption budget must not select this pod.
            app.kubernetes.io/name: accord-backup
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          initContainers:
            - name: create
              image: localhost/accord:0.5.0
              args: [backup, create, /backups/accord]
              env:
                - { name: ACCORD_URLS, value: "https://accord:8081" }
                - { name: ACCORD_CA_FILE, value: /etc/accord/ca.pem }
                - name: ACCORD_TOKEN
                  valueFrom:
                    secretKeyRef: { name: accord-backup, key: backup.key }
              resources:
                requests: { cpu: 100m, memory: 256Mi }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: ca, mountPath: /etc/accord, readOnly: true }
                - { name: backups, mountPath: /backups }
          containers:
            - name: prune
              image: localhost/accord:0.5.0
              args: [backup, prune, /backups/accord, --keep, "48"]
              resources:
                requests: { cpu: 100m, memory: 256Mi }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: backups, mountPath: /backups }
          volumes:
            - name: ca
              projected:
                sources:
                  - secret:
                      name: accord-backup
                      items: [{ key: ca.pem, path: ca.pem }]
            - name: backups
              persistentVolumeClaim: { claimName: accord-backups }
