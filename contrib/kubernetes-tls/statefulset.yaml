apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
spec:
  template:
    spec:
      containers:
        - name: quorate
          # Kustomize puts these before the variables of the base, so they cannot refer to those with $(NAME).
          env:
            - { name: TLS_CERT, value: /etc/quorate/tls/node.pem }
            - { name: TLS_KEY, value: /etc/quorate/tls/node.key }
            - { name: TLS_CLIENT_CA, value: /etc/quorate/tls/client-ca.pem }
            - { name: PEER_TLS_CERT, value: /etc/quorate/tls/node.pem }
            - { name: PEER_TLS_KEY, value: /etc/quorate/tls/node.key }
            - { name: PEER_TLS_CA, value: /etc/quorate/tls/ca.pem }
            - { name: AUTH_FILE, value: /etc/quorate/auth/tokens }
            # For the probes, and for `kubectl exec`.
            - { name: QUORATE_URL, value: "https://127.0.0.1:5000" }
            - { name: QUORATE_CA, value: /etc/quorate/tls/ca.pem }
            - { name: QUORATE_CERT, value: /etc/quorate/tls/probe.pem }
            - { name: QUORATE_KEY, value: /etc/quorate/tls/probe.key }
          # The kubelet's own requests cannot present a certificate.
          startupProbe:
            httpGet: null
            exec:
              command: [quorate, health]
          livenessProbe:
            httpGet: null
            exec:
              command: [quorate, health]
          readinessProbe:
            httpGet: null
            exec:
              command: [quorate, health, --sync, 2s]
          # Whole directories: a file that is mounted with `subPath` is never updated.
          volumeMounts:
            - { name: tls, mountPath: /etc/quorate/tls, readOnly: true }
            - { name: auth, mountPath: /etc/quorate/auth, readOnly: true }
      volumes:
        - name: tls
          secret: { secretName: quorate-tls, defaultMode: 0440 }
        - name: auth
          secret: { secretName: quorate-auth, defaultMode: 0440 }
