version: "2"

run:
  # The sets of tests; see CONTRIBUTING.md. nomsgpack leaves out a large part of gin, which the examples use.
  build-tags: [long, system, release, nomsgpack]
  allow-parallel-runners: true

linters:
  default: none
  enable: [godox, govet, ineffassign, staticcheck, unused]
  settings:
    godox:
      keywords: [TODO, FIXME, XXX, HACK]
    staticcheck:
      # Staticcheck's own defaults, and ST1000, which asks for package comments.
      checks: [all, -QF*, -SA9003, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -ST1023]

formatters:
  enable: [gofmt]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
