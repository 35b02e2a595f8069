{{/* What the chart asks the cluster. Without one, as with `helm template`, every answer is empty. */}}

{{/* The section `networking` of kubeadm's ClusterConfiguration. */}}
{{- define "minato.kubeadm" -}}
{{- $text := lookup "v1" "ConfigMap" "kube-system" "kubeadm-config" | dig "data" "ClusterConfiguration" "" -}}
{{- (fromYaml $text).networking | default dict | toYaml -}}
{{- end -}}

{{/* The settings that the installed agents have now. */}}
{{- define "minato.installedConfig" -}}
{{- lookup "v1" "ConfigMap" .Release.Namespace "minato-agent" | dig "data" "agent.yaml" "" -}}
{{- end -}}

{{/* The setting cluster-domain, unless it is the default. */}}
{{- define "minato.domain" -}}
{{- $domain := .Values.clusterDomain | default (include "minato.kubeadm" . | fromYaml).dnsDomain -}}
{{- if and $domain (ne $domain "cluster.local") }}cluster-domain: {{ quote $domain }}{{ end -}}
{{- end -}}

{{/* The agents' settings, but for their components: the user's, and those that the cluster tells. */}}
{{- define "minato.agentConfig" -}}
{{- $found := include "minato.domain" . | fromYaml -}}
{{- $slice := lookup "discovery.k8s.io/v1" "EndpointSlice" "default" "kubernetes" -}}
{{- $servers := list -}}
{{- range $slice.endpoints -}}
  {{- $format := ternary "[%s]:%v" "%s:%v" (eq $slice.addressType "IPv6") -}}
  {{- $servers = append $servers (printf $format (first .addresses) (first $slice.ports).port) -}}
{{- end -}}
{{- with $servers }}{{ $_ := set $found "api-server" (sortAlpha .) }}{{ end -}}
{{- $kubeadm := include "minato.kubeadm" . | fromYaml -}}
{{- /* The agents read ServiceCIDRs and kube-proxy's ConfigMap themselves, and remember the latter. */ -}}
{{- if and $kubeadm.serviceSubnet (not (.Capabilities.APIVersions.Has "networking.k8s.io/v1/ServiceCIDR")) -}}
  {{- $_ := set $found "service-cidr" (splitList "," $kubeadm.serviceSubnet) -}}
{{- end -}}
{{- $installed := include "minato.installedConfig" . | fromYaml -}}
{{- if and $kubeadm.podSubnet (not (lookup "v1" "ConfigMap" "kube-system" "kube-proxy"))
      (or (not $installed) (hasKey $installed "cluster-cidr")) -}}
  {{- $_ := set $found "cluster-cidr" (splitList "," $kubeadm.podSubnet) -}}
{{- end -}}
{{- if (.Values.monitoring | default dict).monitors }}{{ $_ := set $found "metrics-address" "0.0.0.0" }}{{ end -}}
{{- mergeOverwrite $found .Values.agent.config | toYaml -}}
{{- end -}}

{{/*
The type for `auto` of the Service .name. A Service that exists keeps its type. A cloud controller sets the providerID
of Nodes, and taints them until then. If no Node can be seen, the cluster may be in a cloud too.
*/}}
{{- define "minato.serviceType" -}}
{{- $type := lookup "v1" "Service" .root.Release.Namespace .name | dig "spec" "type" "" -}}
{{- if not $type -}}
  {{- $nodes := (lookup "v1" "Node" "" "").items -}}
  {{- $type = ternary "NodePort" "LoadBalancer" (empty $nodes) -}}
  {{- range $nodes -}}
    {{- if or (not (regexMatch "^((k3s|rke2|kind|talos|metal3)://|$)" (.spec.providerID | default "")))
          (toJson .spec.taints | contains "node.cloudprovider.kubernetes.io/uninitialized") -}}
      {{- $type = "NodePort" -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- $type -}}
{{- end -}}
