{{/*
The defaults that depend on the distribution and on the CNI plugin. Without a cluster, as with `helm template`, nothing
is found; `minato migrate cluster --values` prints the values for that case.
*/}}

{{/*
Resolves agent.components=auto, and stores these facts in .Values.found. Every template includes it first, because Helm
promises no order.

  otherProxy  a CNI plugin replaces kube-proxy
  healthPort  where the agents answer probes, if they have to leave port 10256 to that plugin
  ciliumL2    Cilium announces load balancer IPs from any node, whatever their externalTrafficPolicy
  serviceLB   the ServiceLB of k3s needs ports 80 and 443 of the nodes for another Service
*/}}
{{- define "minato.defaults" -}}
{{- if not (hasKey .Values "found") -}}
  {{- $found := dict -}}
  {{- $cilium := dict -}}
  {{- $svclb := "kube-system" -}}
  {{- /* A new k3s starts Traefik only after some time. */ -}}
  {{- range (lookup "v1" "Node" "" "").items -}}
    {{- $args := dig "metadata" "annotations" "k3s.io/node-args" "" . -}}
    {{- if and (contains `"server"` $args) (not (regexMatch `"--disable","[^"]*(servicelb|traefik)` $args)) -}}
      {{- $_ := set $found "serviceLB" true -}}
    {{- end -}}
    {{- with regexFind `"--servicelb-namespace","[^"]+` $args }}{{ $svclb = splitList `"` . | last }}{{ end -}}
  {{- end -}}
  {{- range (lookup "apps/v1" "DaemonSet" "" "").items -}}
    {{- $pod := dig "spec" "template" "spec" dict . | toJson -}}
    {{- if contains `"name":"cilium-agent"` $pod -}}
      {{- if include "minato.privileged" .metadata.namespace -}}
        {{- $cilium = (lookup "v1" "ConfigMap" .metadata.namespace "cilium-config").data | default $cilium -}}
      {{- end -}}
    {{- else if and (eq .metadata.namespace $svclb) (hasPrefix "svclb-" .metadata.name) (regexMatch `"hostPort":(80|443)\b` $pod) -}}
      {{- $_ := set $found "serviceLB" true -}}
    {{- end -}}
  {{- end -}}

  {{- if eq (get $cilium "enable-l2-announcements") "true" -}}
    {{- $_ := set $found "ciliumL2" (include "minato.ciliumAllocates" (dict "root" . "config" $cilium)) -}}
  {{- end -}}

  {{- $installed := include "minato.installedConfig" . | fromYaml -}}
  {{- $components := list "proxy" "loadbalancer" -}}
  {{- if or (has (get $cilium "kube-proxy-replacement" | trim | lower) (list "true" "strict" "probe")) (include "minato.calicoBPF" .) -}}
    {{- $_ := set $found "otherProxy" true -}}
    {{- if or (not $installed) (hasKey $installed "health-port")
          (get $cilium "kube-proxy-replacement-healthz-bind-address" | hasSuffix ":10256") -}}
      {{- $_ := set $found "healthPort" 10264 -}}
    {{- end -}}
    {{- $components = list "loadbalancer" -}}
  {{- end -}}
  {{- $exists := or $installed (lookup "apps/v1" "Deployment" "kube-system" "minato-dns") (lookup "v1" "Service" .Release.Namespace "minato-ingress") -}}
  {{- if and $exists (or $cilium $found.otherProxy (hasKey $installed "health-port")) -}}
    {{- $components = without ($installed.components | default list) "dns" "ingress" -}}
  {{- else if and $cilium (include "minato.ciliumAllocates" (dict "root" . "config" $cilium)) -}}
    {{- $components = without $components "loadbalancer" -}}
  {{- end -}}
  {{- if eq (toString .Values.agent.components) "auto" }}{{ $_ := set .Values.agent "components" $components }}{{ end -}}
  {{- $_ := set .Values "found" $found -}}
{{- end -}}
{{- end -}}

{{/* Not empty for a namespace of administrators. Any tenant can create a DaemonSet, but no hostNetwork pod. */}}
{{- define "minato.privileged" -}}
{{- if eq . "kube-system" -}}
  true
{{- else -}}
  {{- range (lookup "v1" "Pod" . "").items }}{{ if dig "spec" "hostNetwork" false . }}true{{ end }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* "true" if Calico forwards Services with eBPF. */}}
{{- define "minato.calicoBPF" -}}
{{- if lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "felixconfigurations.crd.projectcalico.org" -}}
  {{- if lookup "crd.projectcalico.org/v1" "FelixConfiguration" "" "default" | dig "spec" "bpfEnabled" false }}true{{ end -}}
{{- end -}}
{{- end -}}

{{/* Not empty if a Cilium with the settings .config gives addresses to the load balancers without a class. */}}
{{- define "minato.ciliumAllocates" -}}
{{- if and (ne (get .config "enable-lb-ipam") "false") (has (get .config "default-lb-service-ipam") (list "" "lbipam")) -}}
  {{- range list "cilium.io/v2" "cilium.io/v2alpha1" -}}
    {{- if $.root.Capabilities.APIVersions.Has (print . "/CiliumLoadBalancerIPPool") -}}
      {{- if (lookup . "CiliumLoadBalancerIPPool" "" "").items }}true{{ end -}}
      {{- break -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/*
The loadBalancerClass for the Ingress class with the Service .name and the values .values, and for its Gateways. The API
lets no Service change its class. ServiceLB opens no host ports for a Service that has one.
*/}}
{{- define "minato.balancerClass" -}}
{{- $class := .values.service.loadBalancerClass | default (index (.root.Values.agent.config | default dict) "load-balancer-class") -}}
{{- $spec := (lookup "v1" "Service" .root.Release.Namespace .name).spec | default dict -}}
{{- if $class -}}
  {{- if ne $class "none" }}{{ $class }}{{ end -}}
{{- else if eq (get $spec "type") "LoadBalancer" -}}
  {{- get $spec "loadBalancerClass" -}}
{{- else if .root.Values.found.serviceLB -}}
  minato.io/lb
{{- end -}}
{{- end -}}

{{/* Not empty if the cluster shows that no kube-proxy runs outside of pods, or that a switch has replaced it. */}}
{{- define "minato.noHiddenProxy" -}}
{{- if or (lookup "v1" "ConfigMap" "kube-system" "minato-migration" | dig "data" "image" "")
      (and (lookup "v1" "ConfigMap" "kube-system" "kubeadm-config") (not (lookup "v1" "ConfigMap" "kube-system" "kube-proxy"))) -}}
  true
{{- else -}}
  {{- range (lookup "v1" "Node" "" "").items -}}
    {{- $args := dig "metadata" "annotations" "k3s.io/node-args" "" . | replace `"--disable-kube-proxy","false"` "" -}}
    {{- if or (contains `"--disable-kube-proxy"` $args) (dig "status" "nodeInfo" "osImage" "" . | hasPrefix "Talos")
          (dig "status" "nodeInfo" "kubeletVersion" "" . | regexMatch `\+(rke2|k0s)`) }}true{{ end -}}
  {{- end -}}
{{- end -}}
{{- end -}}
