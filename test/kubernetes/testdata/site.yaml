apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: fencelock
resources: [fencelock/deploy/kubernetes]
components:
  - fencelock/deploy/kubernetes/cert-manager # the certificates
  - fencelock/deploy/kubernetes/monitoring   # for a Prometheus in the namespace monitoring
  - fencelock/deploy/kubernetes/backup       # a snapshot every hour, on a volume of its own
images: [{name: fencelock, newName: registry.example/fencelock, newTag: "1"}]
