# For a Prometheus in the cluster that has no operator: add this job to its configuration.
scrape_configs:
- job_name: minato-agent
  honor_labels: true # the labels namespace and service name the Service that a metric is about
  kubernetes_sd_configs:
  - role: pod
    namespaces: {names: [kube-system, minato-system]}
  relabel_configs:
  - {source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name], regex: minato-(agent|dns|ingress|controller), action: keep}
  - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: "|metrics", action: keep}
  # Agents declare no ports.
  - source_labels: [__meta_kubernetes_pod_container_port_name, __meta_kubernetes_pod_ip]
    regex: ";(.+)"
    replacement: "$1:10249"
    target_label: __address__
  - source_labels: [__meta_kubernetes_pod_container_port_name, __meta_kubernetes_pod_ip]
    regex: ";(.+:.+)"
    replacement: "[$1]:10249"
    target_label: __address__
  - {source_labels: [__meta_kubernetes_pod_node_name], target_label: node}
