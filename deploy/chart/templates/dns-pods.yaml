{{- if .Values.dns.enabled -}}
{{- $workload := dict "root" . "values" .Values.dns "workload" "dns" "name" "minato-dns" "namespace" "kube-system"
  "selector" (dict "app.kubernetes.io/name" "minato-dns")
  "reads" (ternary (list "namespaces" "nodes") (list "namespaces") (hasKey .Values.dns.config "dns-clients"))
  "localRules" (print (include "minato.corefileRules" .) "\n" (include "minato.eventRules" .))
  "args" (list "--state-dir=/var/lib/minato-agent")
  "pod" (dict "dnsPolicy" "Default") "priority" "system-cluster-critical" "spread" "DoNotSchedule"
  "ports" (list (dict "name" "dns" "containerPort" 53 "protocol" "UDP")
    (dict "name" "dns-tcp" "containerPort" 53 "protocol" "TCP") (dict "name" "metrics" "containerPort" 9153)) -}}
{{- /* Only pods get the label. On the Deployment, kubeadm would take it for that of CoreDNS. */ -}}
{{- if .Values.dns.serve -}}
  {{- $_ := set $workload "labels" (dict "k8s-app" "kube-dns") -}}
  {{- $_ := set $workload "annotations" (dict "minato.io/served-by-chart" "true") -}}
{{- end -}}
{{ include "minato.workload" $workload }}
{{- end }}
{{- with .Values.dns.clusterIP }}
---
apiVersion: v1
kind: Service
metadata:
  name: kube-dns
  namespace: kube-system
  labels: {k8s-app: kube-dns}
  annotations: {helm.sh/resource-policy: keep} # every pod has its address
spec:
  clusterIP: {{ quote . }}
  selector: {k8s-app: kube-dns}
  ports:
  - {name: dns, port: 53, protocol: UDP}
  - {name: dns-tcp, port: 53, protocol: TCP}
  - {name: metrics, port: 9153, protocol: TCP}
{{- end }}
