apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: operator-sequencer, namespace: default}
rules:
  - {apiGroups: [""], resources: [serviceaccounts], resourceNames: [operator], verbs: [impersonate]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: operator-sequencer, namespace: default}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: operator-sequencer}
subjects: [{kind: ServiceAccount, name: operator, namespace: default}]
