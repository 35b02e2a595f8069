# For classes that were taken over with the flag --enable-metrics: scrapes the metrics nginx_ingress_controller_*
# with the labels that the ServiceMonitor of ingress-nginx gave them. See docs/reference/ingress/monitoring.md.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: minato-ingress-nginx
  namespace: kube-system
  labels: {release: kube-prometheus-stack} # Prometheus asks for the name of its own Helm release
spec:
  namespaceSelector: {matchNames: [kube-system, minato-system]}
  selector:
    matchLabels: {app.kubernetes.io/name: minato-ingress}
  podMetricsEndpoints:
  - port: metrics
    honorLabels: false # dashboards expect the namespace of an Ingress in exported_namespace
    relabelings:
    - {replacement: ingress-nginx-controller-metrics, targetLabel: job} # the job that your alerts name
    metricRelabelings:
    - {sourceLabels: [__name__], regex: nginx_ingress_controller_.*, action: keep}
