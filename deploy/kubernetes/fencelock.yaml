# Three members, with their services, a disruption budget and a network policy.
# This file requires an image that the nodes can pull (fencelock:1 below), and
# the Secrets fencelock-tls, fencelock-peer-tls and fencelock-root-tls, each with ca.crt,
# tls.crt and tls.key. The component cert-manager creates them; see docs/kubernetes.md. By hand:
#
#   fencelock cert create --peers fencelock-0.fencelock-peers:2380 --client root \
#       --also fencelock-1.fencelock-peers --also fencelock-2.fencelock-peers --also fencelock \
#       --also '*.fencelock-peers.fencelock' --also fencelock.fencelock
#   secret() {
#       kubectl create secret generic "$1" --namespace fencelock --from-file=ca.crt="fencelock-certs/$2.pem" \
#           --from-file=tls.crt="fencelock-certs/$3.pem" --from-file=tls.key="fencelock-certs/$3.key"
#   }
#   secret fencelock-tls ca fencelock-0.fencelock-peers                  # the client port
#   secret fencelock-peer-tls peer-ca fencelock-0.fencelock-peers-peer   # the peer port
#   secret fencelock-root-tls ca root                                    # commands in the pods, and backups
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: fencelock
  labels: {app.kubernetes.io/name: fencelock}
spec:
  serviceName: fencelock-peers
  replicas: 3
  # The first start needs all members at once.
  podManagementPolicy: Parallel
  # Restart one pod at a time, and wait until it is ready.
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels: {app.kubernetes.io/name: fencelock}
  template:
    metadata:
      labels: {app.kubernetes.io/name: fencelock}
    spec:
      # Otherwise Kubernetes adds its own FENCELOCK_* variables to the environment.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # Leave time to hand over leadership.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        # Never put two members on one node, and spread them over zones if possible. Without
        # minDomains, members would share a node if there were fewer than three nodes.
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {app.kubernetes.io/name: fencelock}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: fencelock}
      containers:
        - name: fencelock
          image: fencelock:1
          args:
            - server
            - --peers=fencelock-0.fencelock-peers:2380,fencelock-1.fencelock-peers:2380,fencelock-2.fencelock-peers:2380
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # Tell the member which peer it is, because its name may not resolve yet.
            - {name: FENCELOCK_SERVER_NAME, value: "$(POD_NAME).fencelock-peers:2380"}
            - {name: FENCELOCK_SERVER_ADVERTISE_PEER, value: "$(POD_NAME).fencelock-peers:2380"}
            - {name: FENCELOCK_SERVER_ADVERTISE_CLIENT, value: "$(POD_NAME).fencelock-peers:2379"}
            - {name: FENCELOCK_SERVER_LISTEN_PEER, value: "0.0.0.0:2380"}
            - {name: FENCELOCK_SERVER_LISTEN_CLIENT, value: "0.0.0.0:2379"}
            # The HTTP API and the console, with the TLS of the client port.
            - {name: FENCELOCK_SERVER_LISTEN_HTTP, value: "0.0.0.0:2382"}
            # For the probes, which come from the node, and for Prometheus.
            - {name: FENCELOCK_SERVER_LISTEN_METRICS, value: "0.0.0.0:2381"}
            - {name: FENCELOCK_SERVER_LOG_FORMAT, value: json}
            # For the member, and for commands that are run in the pod.
            - {name: FENCELOCK_TLS_DIR, value: /tls}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
            - {name: https, containerPort: 2382}
          # Liveness does not depend on a majority, because a restart would not restore it.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 2
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            # The database is memory-mapped, so allow for the quota (2 GiB) plus the program.
            # There is no CPU limit, because a throttled leader causes elections.
            limits: {memory: 3Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/fencelock}
            - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
        # The Secrets, under the names that "fencelock cert create" gives its files.
        - name: tls
          projected:
            # Readable for the group, which fsGroup makes the member's.
            defaultMode: 0440
            sources:
              - secret:
                  name: fencelock-tls
                  items: [{key: ca.crt, path: ca.pem}, {key: tls.crt, path: member.pem}, {key: tls.key, path: member.key}]
              # A peer can do everything, so the peers' CA signs no clients.
              - secret:
                  name: fencelock-peer-tls
                  items: [{key: ca.crt, path: peer-ca.pem}, {key: tls.crt, path: member-peer.pem}, {key: tls.key, path: member-peer.key}]
              - secret:
                  name: fencelock-root-tls
                  items: [{key: tls.crt, path: root.pem}, {key: tls.key, path: root.key}]
  # Keep the volumes, because a member that comes back without its data is rejected.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOncePod]
        resources:
          requests: {storage: 8Gi}
---
# DNS names for the members. They must find each other before any of them can
# become ready.
apiVersion: v1
kind: Service
metadata:
  name: fencelock-peers
  labels: {app.kubernetes.io/name: fencelock}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: fencelock}
  ports:
    - {name: peer, port: 2380, targetPort: peer}
    - {name: client, port: 2379, targetPort: client}
    - {name: https, port: 2382, targetPort: https}
---
# Use this Service only for programs that do not hold locks. A connection to it reaches a
# single member. If that member hangs, the client cannot switch to another in time, and
# loses its locks. Give lock holders the three names above.
apiVersion: v1
kind: Service
metadata:
  name: fencelock
  labels: {app.kubernetes.io/name: fencelock}
spec:
  selector: {app.kubernetes.io/name: fencelock}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: https, port: 2382, targetPort: https}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: fencelock
  labels: {app.kubernetes.io/name: fencelock}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: fencelock}
---
# Members accept connections from each other, from pods with the label fencelock/client: "true",
# and from all pods in namespaces with that label. The namespace monitoring can reach the
# metrics. Probes come from the node, which policies do not restrict.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: fencelock
  labels: {app.kubernetes.io/name: fencelock}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: fencelock}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: fencelock}
      ports:
        - {protocol: TCP, port: peer}
        - {protocol: TCP, port: client}
    - from:
        - podSelector:
            matchLabels: {fencelock/client: "true"}
        - namespaceSelector:
            matchLabels: {fencelock/client: "true"}
      ports:
        - {protocol: TCP, port: client}
        - {protocol: TCP, port: https}
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
      ports:
        - {protocol: TCP, port: metrics}
  egress:
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: fencelock}
      ports:
        - {protocol: TCP, port: peer}
        - {protocol: TCP, port: client}
    # Name servers.
    - ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
