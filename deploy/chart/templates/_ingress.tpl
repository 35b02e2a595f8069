{{/* The classes that the proxies with these values take over, with commas between them. */}}
{{- define "minato.takenOver" -}}
{{- $given := index (.config | default dict) "take-over-class" | default list -}}
{{- regexSplit "[,\\s]+" (join "," $given) -1 | compact | join "," -}}
{{- end -}}

{{/*
The IngressClass .class, and the Service .name in front of the pods with the labels .selector. Optional: streams, the
pods' ports for tcp-services and udp-services; target, the target port for HTTP, which that for HTTPS follows.
*/}}
{{- define "minato.front" -}}
{{- $service := .values.service -}}
{{- $own := dict "minato.io/prefer-last-address" "true" "minato.io/excluded-nodes-as-last-resort" "true" -}}
{{- $type := $service.type | default "auto" -}}
{{- if eq $type "auto" -}}
  {{- $type = include "minato.serviceType" . -}}
  {{- /* Without a pool, the node ports serve, and Argo CD would wait for an address for ever. */ -}}
  {{- $_ := set $own "argocd.argoproj.io/ignore-healthcheck" "true" -}}
{{- end -}}
{{- if $service.directServerReturn -}}
  {{- $needs := printf "class %s has directServerReturn, which needs " .class -}}
  {{- $components := .root.Values.agent.components -}}
  {{- if ne $type "LoadBalancer" -}}
    {{- fail (print $needs "service.type LoadBalancer, not " $type) -}}
  {{- else if eq $service.externalTrafficPolicy "Cluster" -}}
    {{- fail (print $needs "service.externalTrafficPolicy Local") -}}
  {{- else if not (and (has "proxy" $components) (has "loadbalancer" $components)) -}}
    {{- fail (print $needs "proxy and loadbalancer in agent.components") -}}
  {{- end -}}
  {{- $_ := set $own "minato.io/direct-server-return" "true" -}}
{{- end -}}
{{- $fixed := $service.nodePorts | default dict -}}
{{- if and $fixed (eq $type "ClusterIP") -}}
  {{- fail (printf "class %s has nodePorts, but a Service of type ClusterIP" .class) -}}
{{- end -}}
{{- if and .values.createClass (not (has .class (include "minato.takenOver" .values | splitList ","))) -}}
# It serves Ingresses with this ingressClassName. For those without a class too, annotate it with
# ingressclass.kubernetes.io/is-default-class=true.
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  name: {{ quote .class }}
spec:
  controller: minato.io/ingress
---
{{ end -}}
# It gives the HTTP proxies an address of their own: the last one of a pool, as people request the first ones by hand.
apiVersion: v1
kind: Service
metadata:
  name: {{ .name }}
  namespace: {{ .root.Release.Namespace }}
  {{- with $service.labels }}
  labels: {{ toJson . }}
  {{- end }}
  annotations: {{ merge (dict) ($service.annotations | default dict) $own | toJson }}
spec:
  type: {{ $type }}
  {{- $class := include "minato.balancerClass" . }}
  {{- if and $class (eq $type "LoadBalancer") }}
  loadBalancerClass: {{ quote $class }}
  {{- end }}
  {{- if ne $type "ClusterIP" }}
  {{- if eq $service.externalTrafficPolicy "Cluster" }}
  externalTrafficPolicy: Cluster
  {{- else }}
  externalTrafficPolicy: Local # the proxies see the clients' own addresses
  {{- end }}
  {{- end }}
  {{- with $service.loadBalancerSourceRanges }}
  {{- if ne $type "LoadBalancer" }}
    {{- fail (printf "class %s has loadBalancerSourceRanges, which do not protect a Service of type %s; set its service.type to LoadBalancer" $.class $type) }}
  {{- end }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  ipFamilyPolicy: PreferDualStack
  selector: {{ toJson .selector }}
  ports: # the proxies have these targets even where another program has port 80 or 443 of the node
  - {name: http, port: 80, targetPort: {{ .target | default 10080 }}{{ with $fixed.http }}, nodePort: {{ . }}{{ end }}}
  - {name: https, port: 443, targetPort: {{ if .target }}{{ add1 .target }}{{ else }}10443{{ end }}{{ with $fixed.https }}, nodePort: {{ . }}{{ end }}}
  {{- if .values.http3 }}
  - {name: http3, port: 443, protocol: UDP, targetPort: 10443}
  {{- end }}
  {{- range .streams }}
  - {name: {{ .name }}, port: {{ .containerPort }}, protocol: {{ .protocol }}}
  {{- end }}
{{- end -}}
