{{/* Rights that an agent and a workload of ordinary pods need for the same job. */}}

{{- define "minato.eventRules" -}}
- apiGroups: [""]
  resources: [events] # tell users about problems of their objects
  verbs: [create, patch]
{{- end -}}

{{- define "minato.corefileRules" -}}
- apiGroups: [""]
  resources: [configmaps] # the Corefile
  resourceNames: [coredns, coredns-custom]
  verbs: [get, list, watch]
{{- end -}}

{{- define "minato.ingressRules" -}}
- apiGroups: [networking.k8s.io]
  resources: [ingresses, ingressclasses] # which hosts and paths lead to which Service, and which of them are minato's
  verbs: [list, watch]
- apiGroups: [networking.k8s.io]
  resources: [ingresses/status] # holds the address at which an Ingress is served
  verbs: [patch]
- apiGroups: [""]
  resources: [secrets] # TLS certificates, and those that Ingresses and routes name; a right cannot be limited to them
  verbs: [list, watch]
- apiGroups: [""]
  resources: [configmaps] # those that Ingresses and routes name, and those of a replaced ingress-nginx
  verbs: [list, watch]
{{- end -}}

{{/* A binding of the role .role to the agents' account. */}}
{{- define "minato.agentBinding" -}}
{{- include "minato.binding" (merge (dict "account" "minato-agent" "in" .root.Release.Namespace) .) -}}
{{- end -}}

{{/* The same, and to the controller's account if there is one. */}}
{{- define "minato.sharedBinding" -}}
{{- include "minato.agentBinding" (merge (dict "also" (and (include "minato.controller" .root) "minato-controller")) .) -}}
{{- end -}}

{{/* The rights of the process that allocates addresses: for the cluster, and in the namespace of the pools. */}}
{{- define "minato.addressRules" -}}
- apiGroups: [""]
  resources: [services/status] # holds the addresses that a load balancer has got
  verbs: [patch]
{{- end -}}

{{- define "minato.poolStatusRules" -}}
- apiGroups: [metallb.io]
  resources: [ipaddresspools/status] # shows how many addresses are in use
  verbs: [patch]
{{- end -}}

{{- define "minato.announcedRules" -}}
- apiGroups: [metallb.io]
  # They show which nodes announce a Service.
  resources: [servicebgpstatuses, servicebgpstatuses/status, servicel2statuses, servicel2statuses/status]
  verbs: [get, list, watch, create, update, patch, delete]
{{- end -}}
