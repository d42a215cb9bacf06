# Scrapes members that run with the files in deploy/systemd. For pods, use kubernetes.yaml.
# Keep the job name "fencelock", because the alert rules depend on it. If one Prometheus
# monitors several clusters, give each cluster's targets a "cluster" label.
global: {scrape_interval: 15s, evaluation_interval: 15s}
rule_files: [alerts.yaml]

scrape_configs:
  - job_name: fencelock
    static_configs:
      - targets: [a.example:2381, b.example:2381, c.example:2381]
