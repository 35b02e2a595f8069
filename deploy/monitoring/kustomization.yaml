# Metrics of all agents for the Prometheus Operator, and a dashboard: kubectl apply -k deploy/monitoring. See
# docs/operate/monitoring.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: kube-system
resources:
- servicemonitor.yaml
configMapGenerator:
- name: minato-dashboard
  files: [minato.json=dashboard.json]
  options:
    disableNameSuffixHash: true
    labels: {grafana_dashboard: "1"} # by which Grafana's sidecar finds it
