apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: minato-agent
  labels: {release: kube-prometheus-stack} # Prometheus asks for the name of its own Helm release
spec:
  namespaceSelector: {matchNames: [kube-system, minato-system]}
  selector:
    matchLabels: {app.kubernetes.io/name: minato-agent}
  endpoints:
  - port: metrics
    honorLabels: true # the labels namespace and service name the Service that a metric is about
    relabelings:
    - {sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: node}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: minato-pods
  labels: {release: kube-prometheus-stack}
spec:
  namespaceSelector: {matchNames: [kube-system, minato-system]}
  selector:
    matchExpressions: [{key: app.kubernetes.io/name, operator: In, values: [minato-dns, minato-ingress, minato-controller]}]
  podMetricsEndpoints:
  - port: metrics
    honorLabels: true
    relabelings:
    - {sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: node}
    - {replacement: minato-agent, targetLabel: job} # the dashboard asks for this job
    metricRelabelings: # ingress-nginx.yaml scrapes these, and they must not count twice
    - {sourceLabels: [__name__], regex: nginx_ingress_controller_.*, action: drop}
