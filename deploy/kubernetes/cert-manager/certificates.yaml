# Two CAs of its own: one for the client port, and one for the peer port. Whoever may
# create Certificates or read Secrets in this namespace can do everything.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: fencelock-selfsigned}
spec: {selfSigned: {}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: fencelock-ca}
spec:
  secretName: fencelock-ca
  isCA: true
  commonName: fencelock CA
  duration: 87600h
  privateKey: {algorithm: ECDSA, size: 256}
  issuerRef: {name: fencelock-selfsigned}
---
# Certificates of clients come from here, too.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: fencelock}
spec:
  ca: {secretName: fencelock-ca}
---
# One for all members at the client port. Its common name is no user's. The names that end
# with the namespace, fencelock, are for clients in other ones.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: fencelock-tls}
spec:
  secretName: fencelock-tls
  commonName: fencelock member
  dnsNames: [fencelock-0.fencelock-peers, fencelock-1.fencelock-peers, fencelock-2.fencelock-peers, fencelock, localhost,
    "*.fencelock-peers.fencelock", fencelock.fencelock]
  ipAddresses: [127.0.0.1, "::1"]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: fencelock}
---
# For commands that are run in the members' pods, and for backups.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: fencelock-root-tls}
spec:
  secretName: fencelock-root-tls
  commonName: root
  usages: [digital signature, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: fencelock}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: fencelock-peer-ca}
spec:
  secretName: fencelock-peer-ca
  isCA: true
  commonName: fencelock peer CA
  duration: 87600h
  privateKey: {algorithm: ECDSA, size: 256}
  issuerRef: {name: fencelock-selfsigned}
---
# Never for clients: whoever has a certificate from here is accepted as a member.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: fencelock-peer}
spec:
  ca: {secretName: fencelock-peer-ca}
---
# One for all members at the peer port.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: fencelock-peer-tls}
spec:
  secretName: fencelock-peer-tls
  commonName: fencelock peer
  dnsNames: [fencelock-0.fencelock-peers, fencelock-1.fencelock-peers, fencelock-2.fencelock-peers]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: fencelock-peer}
