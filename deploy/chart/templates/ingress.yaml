{{- include "minato.defaults" . -}}
{{- if has "ingress" .Values.agent.components -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: minato-ingress
rules:
{{ include "minato.ingressRules" . }}
---
{{ include "minato.agentBinding" (dict "root" . "role" "minato-ingress") }}
---
{{ include "minato.front" (dict "root" . "values" .Values.ingress "class" "minato" "name" "minato-ingress"
  "selector" (dict "app.kubernetes.io/name" "minato-agent")) }}
{{- /* Each further class has its own Service. Its targets follow from its name, so that they outlast a new order. */}}
{{- $slots := dict }}
{{- range $class := include "minato.takenOver" .Values.agent | splitList "," | rest | uniq | sortAlpha }}
{{- $own := index $.Values.ingress.classes $class }}
{{- if and $.Values.ingress.enabled (kindIs "map" $own) }}{{ continue }}{{ end }}
{{- if or (ne $.Release.Namespace "kube-system") (not (regexMatch "^[a-z0-9-]{0,47}[a-z0-9]$" $class)) }}
  {{- fail (printf "the agents cannot give class %s its own address: that needs the namespace kube-system, and a class without dots; serve it by pods, under ingress.classes" $class) }}
{{- end }}
{{- $slot := mod (adler32sum $class) 100 }}
{{- range until 100 }}{{ if hasKey $slots (toString $slot) }}{{ $slot = mod (add1 $slot) 100 }}{{ end }}{{ end }}
{{- $_ := set $slots (toString $slot) true }}
{{- $shared := pick $.Values.ingress.service "type" "directServerReturn" }}
---
{{ include "minato.front" (dict "root" $ "class" $class "name" (print "minato-ingress-" $class)
  "values" (dict "service" (mergeOverwrite $shared (dig "service" dict ($own | default dict))))
  "selector" (dict "app.kubernetes.io/name" "minato-agent") "target" (add 23800 (mul 2 $slot))) }}
{{- end }}
{{- end }}
