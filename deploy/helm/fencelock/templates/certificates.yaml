{{- if .Values.tls.certManager -}}
{{- $name := include "fencelock.name" . -}}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "fencelock.metadata" (list . "-selfsigned") | nindent 2 }}
spec: {selfSigned: {}}
{{- /* A peer can do everything, so the peer port has a CA of its own, which signs no clients. */}}
{{- range $suffix, $commonName := dict "" "fencelock CA" "-peer" "fencelock peer CA" }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "fencelock.metadata" (list $ (print $suffix "-ca")) | nindent 2 }}
spec:
  secretName: {{ $name }}{{ $suffix }}-ca
  isCA: true
  commonName: {{ $commonName }}
  duration: 87600h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-selfsigned}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "fencelock.metadata" (list $ $suffix) | nindent 2 }}
spec:
  ca: {secretName: {{ $name }}{{ $suffix }}-ca}
{{- end }}
---
# All members share this one at the client port. Its common name is no user's.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "fencelock.metadata" (list . "-tls") | nindent 2 }}
spec:
  secretName: {{ include "fencelock.clientSecret" . | quote }}
  commonName: fencelock member
  dnsNames: ["*.{{ $name }}-peers.{{ .Release.Namespace }}.svc", {{ $name }}.{{ .Release.Namespace }}.svc, localhost]
  ipAddresses: [127.0.0.1, "::1"]
  # The alert fires 30 days before a certificate expires, so renew it earlier.
  renewBefore: 1080h
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: {{ $name }}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "fencelock.metadata" (list . "-peer-tls") | nindent 2 }}
spec:
  secretName: {{ include "fencelock.peerSecret" . | quote }}
  commonName: fencelock peer
  dnsNames: {{ include "fencelock.addresses" (list . "") | splitList "," | toJson }}
  renewBefore: 1080h
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: {{ $name }}-peer}
---
# Only the key is used. Members sign logins with it and must all have the same one, so a renewal keeps it.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "fencelock.metadata" (list . "-signing-key") | nindent 2 }}
spec:
  secretName: {{ include "fencelock.signingSecret" . | quote }}
  commonName: fencelock signing key
  duration: 87600h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-selfsigned}
---
# This is the way in if service accounts cannot log in. No pod mounts it.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "fencelock.metadata" (list . "-root-tls") | nindent 2 }}
spec:
  secretName: {{ $name }}-root-tls
  commonName: root
  usages: [digital signature, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: {{ $name }}}
{{- end }}
