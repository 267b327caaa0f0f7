# The certificates for etcd.yaml and its clients, for clusters with cert-manager. Without it, use certificates.sh.
#
# Apply them in etcd's namespace, and replace "default" with its name. Each additional etcd user needs a Certificate
# like billing's. Anyone who can create Certificates in this namespace can impersonate any user, including root.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: etcd-root
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: etcd-ca
spec:
  isCA: true
  commonName: etcd CA
  secretName: etcd-ca
  duration: 87600h
  privateKey: { algorithm: ECDSA }
  issuerRef: { name: etcd-root }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: etcd
spec:
  ca:
    secretName: etcd-ca
---
# For the etcd nodes, which are also each other's clients. No other certificate has these names.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: etcd-server
spec:
  secretName: etcd-server-tls
  dnsNames:
    - localhost
    - etcd
    - "*.etcd"
    - etcd.default
    - "*.etcd.default"
    - etcd.default.svc
    - "*.etcd.default.svc"
    - etcd.default.svc.cluster.local
    - "*.etcd.default.svc.cluster.local"
  usages: [digital signature, server auth, client auth]
  privateKey: { algorithm: ECDSA }
  issuerRef: { name: etcd }
---
# The common name is the etcd user.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: root-etcd
spec:
  commonName: root
  secretName: root-etcd-tls
  usages: [digital signature, client auth]
  privateKey: { algorithm: ECDSA }
  issuerRef: { name: etcd }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: billing-etcd
spec:
  commonName: billing
  secretName: billing-etcd-tls
  usages: [digital signature, client auth]
  privateKey: { algorithm: ECDSA }
  issuerRef: { name: etcd }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: tenure-monitor-etcd
spec:
  commonName: tenure-monitor
  secretName: tenure-monitor-etcd-tls
  usages: [digital signature, client auth]
  privateKey: { algorithm: ECDSA }
  issuerRef: { name: etcd }
