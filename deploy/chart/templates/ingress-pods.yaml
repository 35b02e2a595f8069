{{- include "minato.defaults" . -}}
{{- if .Values.ingress.enabled -}}
{{- $nodePorts := dict }}
{{- range $class, $own := .Values.ingress.classes }}
{{- if kindIs "invalid" $own }}{{ continue }}{{ end }}
{{- $values := mergeOverwrite (deepCopy $.Values.ingress) $own }}
{{- /* An empty map clears the shared one, and parts of two strategies would not fit together. */}}
{{- range $pair := list (list $values $own) (list $values.service ($own.service | default dict)) }}
  {{- range $key, $value := last $pair }}
    {{- if and (kindIs "map" $value) (ne $key "service") (or (empty $value) (eq $key "updateStrategy")) }}
      {{- $_ := set (first $pair) $key $value }}
    {{- end }}
  {{- end }}
{{- end }}
{{- range $values.service.nodePorts }}
  {{- with get $nodePorts (toString .) }}
    {{- fail (printf "the classes %s and %s have the same node port; set service.nodePorts for each class" . $class) }}
  {{- end }}
  {{- $_ := set $nodePorts (toString .) $class }}
{{- end }}
{{- $name := ternary "minato-ingress" (print "minato-ingress-" $class) (eq $class "minato") }}
{{- /* Beside Cilium's L2 announcements, every node needs a pod. A Deployment that exists or is configured stays. */}}
{{- if and (eq ($values.kind | default "auto") "auto") $.Values.found.ciliumL2
      (not (or ($values.autoscaling | default dict).enabled $values.topologySpreadConstraints))
      (not (lookup "apps/v1" "Deployment" $.Release.Namespace $name)) }}
  {{- $_ := set $values "kind" "DaemonSet" }}
  {{- $_ := set $values "tolerations" ($values.tolerations | default (list (dict "operator" "Exists"))) }}
{{- end }}
{{- $selector := dict "app.kubernetes.io/name" "minato-ingress" "minato.io/class" $class }}
{{- $args := list (print "--ingress-class=" $class) (printf "--ingress-service=%s/%s" $.Release.Namespace $name) }}
{{- $gateways := include "minato.gatewayAPI" (dict "root" $ "values" $values) }}
{{- if not $gateways }}{{ $args = append $args "--gateway-api=false" }}{{ end }}
{{- /* Gateways follow the class of a Service of type LoadBalancer by themselves. */}}
{{- if and $gateways (has $values.service.type (list "NodePort" "ClusterIP")) (or $values.service.loadBalancerClass $.Values.found.serviceLB) }}
  {{- with include "minato.balancerClass" (dict "root" $ "values" $values "name" $name) }}
    {{- $args = append $args (print "--load-balancer-class=" .) }}
  {{- end }}
{{- end }}
{{- $http := dict "name" "http" "containerPort" 10080 }}
{{- $https := dict "name" "https" "containerPort" 10443 }}
{{- $http3 := dict "name" "http3" "containerPort" 10443 "protocol" "UDP" }}
{{- $streams := list }}
{{- range $protocol, $ports := dict "tcp" $values.tcpPorts "udp" $values.udpPorts }}
  {{- range $ports }}
    {{- $streams = append $streams (dict "name" (printf "%s-%d" $protocol (int .)) "containerPort" (int .) "protocol" (upper $protocol)) }}
  {{- end }}
{{- end }}
{{- if $values.hostPorts }}
  {{- range $streams }}{{ $_ := set . "hostPort" .containerPort }}{{ end }}
  {{- $args = append $args "--ingress-host-ports" }}
  {{- $_ := set $http "hostPort" 80 }}
  {{- $_ := set $https "hostPort" 443 }}
  {{- $_ := set $http3 "hostPort" 443 }}
{{- end }}
{{- $workload := dict "root" $ "values" $values "workload" "ingress" "name" $name "namespace" $.Release.Namespace
  "class" $class "selector" $selector "args" $args "reads" (ternary (list "nodes") list $values.hostPorts)
  "rules" (print (include "minato.ingressRules" .) "\n" (include "minato.eventRules" .))
  "streams" $streams "ports" (concat (list $http $https (dict "name" "metrics" "containerPort" 10249)) $streams
    (ternary (list $http3) list (not (empty $values.http3)))) }}
---
{{ include "minato.workload" $workload }}
{{- if $gateways }}
---
{{ include "minato.gatewayRights" (dict "root" $ "account" $name "class" $class) }}
{{- end }}
{{- if and (include "minato.takenOver" $values) (semverCompare ">=1.30.0-0" $.Capabilities.KubeVersion.Version) }}
---
{{ include "minato.inUse" (dict "name" (print $workload.name "-in-use") "label" (print "used-by.minato.io/" $workload.class)
  "why" (print "minato needs this object for the Ingresses of class " $workload.class)) }}
{{- end }}
{{- /* While the agents serve the class minato, its Service leads to them. */}}
{{- if not (and (eq $class "minato") (has "ingress" $.Values.agent.components)) }}
---
{{ include "minato.front" $workload }}
{{- end }}
{{- end }}
{{- end }}
