# Each pod waits for a snapshot on standard input, and restores it into its empty volume before
# the member starts. So the volumes are created where the members will run.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: fencelock
spec:
  template:
    spec:
      initContainers:
        - name: restore
          image: fencelock:1
          args: [snapshot, restore, "-", "--token-floor=$(FLOOR)"]
          env:
            - name: FLOOR
              valueFrom: {configMapKeyRef: {name: fencelock-restore, key: floor}}
          # The input ends when "kubectl attach" does.
          stdin: true
          stdinOnce: true
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {memory: 3Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/fencelock}
