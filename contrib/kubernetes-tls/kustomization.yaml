# ../kubernetes with TLS, client certificates and tokens. docs/packages.md has the commands that make the secrets.
resources:
  - ../kubernetes
patches:
  - path: statefulset.yaml
