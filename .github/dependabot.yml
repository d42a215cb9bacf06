version: 2

updates:
  - package-ecosystem: gomod
    directories: ["/", "/**/*"]
    schedule:
      interval: weekly
    # Only our tests use the database drivers, but raising one forces it on everybody who imports us. These rules leave
    # security updates alone. The weekly workflow tests the newest drivers.
    ignore:
      - dependency-name: github.com/go-sql-driver/mysql
        update-types: ["version-update:semver-major", "version-update:semver-minor", "version-update:semver-patch"]
      - dependency-name: github.com/jackc/*
        update-types: ["version-update:semver-major", "version-update:semver-minor", "version-update:semver-patch"]
      - dependency-name: github.com/redis/*
        update-types: ["version-update:semver-major", "version-update:semver-minor", "version-update:semver-patch"]
      - dependency-name: modernc.org/*
        update-types: ["version-update:semver-major", "version-update:semver-minor", "version-update:semver-patch"]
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
