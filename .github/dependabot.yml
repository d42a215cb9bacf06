version: 2

updates:
  - package-ecosystem: gomod
    directories: ["/", "/**/*"]
    schedule:
      interval: weekly
    groups:
      # etcd's modules only work together. CONTRIBUTING.md says what else their upgrade takes.
      etcd:
        patterns: ["go.etcd.io/*"]
      others:
        patterns: ["*"]
        exclude-patterns: ["go.etcd.io/*"]

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
