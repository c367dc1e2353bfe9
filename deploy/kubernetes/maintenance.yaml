# Runs one command on the volume of a stopped pod (docs/operate/containers.md).
# kustomization.yaml does not include this file.
# Set the image, the command, and the pod's number in hostname and claimName.
apiVersion: v1
kind: Pod
metadata:
  name: accord-maintenance
spec:
  hostname: accord-0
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
  containers:
    - name: accord
      image: localhost/accord:0.5.0
      args: [recover]
      # The command waits for your confirmation.
      stdin: true
      tty: true
      env:
        - { name: ACCORD_NODE, value: hostname }
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
      volumeMounts:
        - { name: config, mountPath: /etc/accord, readOnly: true }
        - { name: data, mountPath: /var/lib/accord }
  volumes:
    - name: config
      projected:
        defaultMode: 288
        sources:
          - configMap: { name: accord }
          - secret: { name: accord }
    - name: data
      persistentVolumeClaim: { claimName: data-accord-0 }
