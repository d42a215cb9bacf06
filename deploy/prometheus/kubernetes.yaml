# Scrapes the members of the Helm chart in every namespace. Keep the job
# name "fencelock", because the alert rules depend on it.
global: {scrape_interval: 15s, evaluation_interval: 15s}
rule_files: [alerts.yaml]

scrape_configs:
  - job_name: fencelock
    kubernetes_sd_configs: [{role: pod}]
    relabel_configs:
      - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name, __meta_kubernetes_pod_container_port_name]
        regex: fencelock;metrics
        action: keep
      - {target_label: cluster, source_labels: [__meta_kubernetes_namespace]}
      - {target_label: instance, source_labels: [__meta_kubernetes_pod_name]}
