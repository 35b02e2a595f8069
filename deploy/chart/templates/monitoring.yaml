{{- include "minato.defaults" . -}}
{{- $values := .Values.monitoring | default dict -}}
{{- $metadata := dict "namespace" .Release.Namespace -}}
{{- with $values.labels }}{{ $_ := set $metadata "labels" . }}{{ end -}}
{{- if and $values.monitors .Values.agent.components }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{ merge (dict "name" "minato-agent") $metadata | toJson }}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: minato-agent}}
  endpoints:
  - port: metrics
    honorLabels: true # the labels namespace and service name the Service that a metric is about
    relabelings:
    - {action: replace, sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: node}
{{- end }}
{{- if $values.monitors }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{ merge (dict "name" "minato-pods") $metadata | toJson }}
spec:
  namespaceSelector: {matchNames: {{ list "kube-system" .Release.Namespace | uniq | toJson }}}
  selector:
    matchExpressions: [{key: app.kubernetes.io/name, operator: In, values: [minato-dns, minato-ingress, minato-controller]}]
  podMetricsEndpoints:
  - port: metrics
    honorLabels: true
    relabelings:
    - {action: replace, sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: node}
    - {action: replace, replacement: minato-agent, targetLabel: job} # the dashboard asks for this job
    metricRelabelings: # deploy/monitoring/ingress-nginx.yaml scrapes these, and they must not count twice
    - {action: drop, sourceLabels: [__name__], regex: nginx_ingress_controller_.*}
{{- end }}

{{- if and $values.trafficAlerts (not $values.alerts) }}
  {{- fail "monitoring.trafficAlerts also needs monitoring.alerts: true" }}
{{- end }}
{{- if $values.alerts }}
{{- $rules := (first (.Files.Get "files/alerts.yaml" | fromYaml).groups).rules }}
{{- /* A job without a ready pod has no metrics, so only the values can say that it is needed. */}}
{{- $jobs := list }}
{{- range without (.Values.agent.components | default list) "dns" "ingress" }}
  {{- $jobs = append $jobs (dict "component" . "class" "") }}
{{- end }}
{{- $classes := ternary (list "minato") list (has "ingress" .Values.agent.components) }}
{{- range $class, $own := ternary (.Values.ingress.classes | default dict) dict (not (not .Values.ingress.enabled)) }}
  {{- if and (kindIs "map" $own) (ne (dig "replicas" $.Values.ingress.replicas $own | toString) "0") }}
    {{- $classes = append $classes $class }}
  {{- end }}
{{- end }}
{{- range uniq $classes }}{{ $jobs = append $jobs (dict "component" "ingress" "class" .) }}{{ end }}
{{- range $jobs }}
  {{- $rules = append $rules (dict "alert" "MinatoJobNotServed" "for" "2m" "labels" (merge (dict "severity" "critical") .)
    "expr" (printf "absent(minato_serving{component=%q, class=%q} > 0)%s" .component .class
      (ternary "" " unless on () minato_ready_agents > 0" (eq .component "ingress")))
    "annotations" (dict "summary" (printf "No minato pod is ready for %s. Run `minato doctor`." (print .component " " .class | trim)))) }}
{{- end }}
{{- if .Values.dns.enabled }}
  {{- $_ := set (first $rules) "expr" (print (first $rules).expr " or absent(minato_dns_service_endpoints)") }}
{{- end }}
{{- if has "loadbalancer" .Values.agent.components }}
  {{- $rules = append $rules (dict "alert" "MinatoNoAllocator" "expr" "absent(minato_leader{component=\"loadbalancer\"} > 0)"
    "for" "5m" "labels" (dict "severity" "warning")
    "annotations" (dict "summary" "Leader election has no leader, so new LoadBalancer Services get no IP. Run `minato doctor`.")) }}
{{- end }}
{{- $traffic := (first (.Files.Get "files/traffic-alerts.yaml" | fromYaml).groups).rules }}
{{- if $values.trafficAlerts }}{{ $rules = concat $rules $traffic }}{{ end }}
{{- $enabled := list }}
{{- $unknown := without ($values.disabledAlerts | default list) "MinatoJobNotServed" "MinatoNoAllocator" }}
{{- range concat $rules $traffic }}{{ $unknown = without $unknown .alert }}{{ end }}
{{- range $rules }}
  {{- if not (has .alert $values.disabledAlerts) }}{{ $enabled = append $enabled . }}{{ end }}
{{- end }}
{{- with $unknown }}{{ fail (printf "monitoring.disabledAlerts has %s, but there is no such alert" (first .)) }}{{ end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{ merge (dict "name" "minato") $metadata | toJson }}
spec:
  groups:
  - name: minato
    rules:
    {{- toYaml $enabled | nindent 4 }}
{{- end }}

{{- if $values.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: minato-dashboard
  namespace: {{ .Release.Namespace }}
  labels: {grafana_dashboard: "1"} # by which Grafana's sidecar finds it
data:
  minato.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
