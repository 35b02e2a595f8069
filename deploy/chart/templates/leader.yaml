{{- include "minato.defaults" . -}}
{{- if and (without (.Values.agent.components | default list) "proxy") (not (include "minato.controller" .)) -}}
# Work for the whole cluster, which one agent does at a time.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: minato-leader
rules:
- apiGroups: [""]
  resources: [services] # an Event refers to the Service as it is now
  verbs: [get]
---
{{ include "minato.agentBinding" (dict "root" . "role" "minato-leader") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: minato-leader
  namespace: kube-system
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases] # the Lease "minato" names the agent that does the work
  resourceNames: [minato]
  verbs: [get, create, update]
---
{{ include "minato.agentBinding" (dict "root" . "role" "minato-leader" "namespace" "kube-system") }}
{{- end }}
