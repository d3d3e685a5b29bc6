# ../kubernetes with TLS, client certificates and tokens. docs/kubernetes.md has the commands that make the secrets.
resources:
  - ../kubernetes
patches:
  - path: statefulset.yaml
