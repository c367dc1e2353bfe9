# docs/operate/containers.md explains these files, and creates the secrets that they name.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - services.yaml
  - statefulset.yaml
  - disruption-budget.yaml
  - backup.yaml

# Set newName to the image in your registry.
images:
  - name: localhost/accord
    newName: localhost/accord

# With fixed names, a change reaches the running pods' files, and restarts no pod.
generatorOptions:
  disableNameSuffixHash: true

configMapGenerator:
  - name: accord
    files: [cluster.toml]

# ca.key stays on your machine.
secretGenerator:
  - name: accord
    files:
      - token.secret
      - ca.pem
      - node-1.pem
      - node-1.key
      - node-2.pem
      - node-2.key
      - node-3.pem
      - node-3.key
  - name: accord-backup
    files: [backup.key, ca.pem]
