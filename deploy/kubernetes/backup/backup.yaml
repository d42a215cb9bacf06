# Saves a dated snapshot every hour, and keeps the last 24. Copy them to storage outside
# this Kubernetes cluster, too.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: fencelock-backup
  labels: {app.kubernetes.io/name: fencelock-backup}
spec:
  schedule: "17 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: 1800
      template:
        metadata:
          labels: {app.kubernetes.io/name: fencelock-backup, fencelock/client: "true"}
        spec:
          restartPolicy: OnFailure
          enableServiceLinks: false
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: fencelock:1
              # "once" records the outcome in the cluster. The backup alerts look for the name fencelock/backup.
              args: [once, fencelock/backup, --every=1h, --wait=10m, "--",
                /fencelock, snapshot, save, --keep=24, /backup]
              env:
                - name: FENCELOCK_CLIENT_ENDPOINTS
                  value: fencelock-0.fencelock-peers:2379,fencelock-1.fencelock-peers:2379,fencelock-2.fencelock-peers:2379
                - {name: FENCELOCK_TLS_DIR, value: /tls}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backup, mountPath: /backup}
                - {name: tls, mountPath: /tls, readOnly: true}
          volumes:
            - name: backup
              persistentVolumeClaim: {claimName: fencelock-backup}
            - name: tls
              projected:
                defaultMode: 0440
                sources:
                  - secret:
                      name: fencelock-root-tls
                      items: [{key: ca.crt, path: ca.pem}, {key: tls.crt, path: root.pem}, {key: tls.key, path: root.key}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: fencelock-backup
  labels: {app.kubernetes.io/name: fencelock-backup}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    # Room for 25 snapshots of a store that is at the default quota of 2 GiB.
    requests: {storage: 56Gi}
