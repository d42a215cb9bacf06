# The members' certificates, by cert-manager, which renews them; members read them again.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [certificates.yaml]
