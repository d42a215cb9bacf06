# Only for the time of a restore: see docs/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches: [{path: restore.yaml}]
