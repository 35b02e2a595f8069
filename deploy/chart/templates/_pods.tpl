{{/*
Parts that the workloads share. Each takes root, and the values of its workload. `helm upgrade --reuse-values` leaves
out the defaults of newer values, so any of those may be missing.

Server-side apply compares some fields as a whole, such as fieldRef and matchConstraints. The chart spells out their
defaults, because otherwise they would conflict with the same object from another tool.
*/}}

{{- define "minato.image" -}}
{{- $tag := .root.Values.image.tag -}}
image: {{ .root.Values.image.repository }}:{{ ternary (int64 $tag) $tag (kindIs "float64" $tag) }}
imagePullPolicy: {{ .root.Values.image.pullPolicy }}
env:
- {name: NODE_NAME, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: spec.nodeName}}}
- {name: POD_NAME, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.name}}}
- {name: POD_NAMESPACE, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}}}
- {name: POD_IPS, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: status.podIPs}}}
{{- range .values.env }}
{{- if has .name (list "NODE_NAME" "POD_NAME" "POD_NAMESPACE" "POD_IPS") }}
  {{- fail (printf "env has %s, which the chart sets itself" .name) }}
{{- end }}
- {{ toJson . }}
{{- end }}
{{- end -}}

{{/* The metadata of pods with the labels .labels. They restart when the text .config changes. */}}
{{- define "minato.podMetadata" -}}
{{- range $key, $value := .values.podLabels -}}
  {{- if or (and (hasKey $.labels $key) (ne $value (index $.labels $key))) (and (eq $key "k8s-app") (or (eq $value "kube-dns") (has "minato-dns" (values $.labels)))) -}}
    {{- fail (printf "podLabels has %s, which the chart sets itself; to give the DNS pods queries, set dns.serve" $key) -}}
  {{- end -}}
{{- end -}}
labels: {{ merge (dict) .labels (.values.podLabels | default dict) | toJson }}
annotations: {{ merge (dict "minato.io/config" (sha256sum .config)) (.values.podAnnotations | default dict) | toJson }}
{{- end -}}

{{/* How pods are replaced. A rolling update without numbers gets the safe ones: .surge pods start before any ends. */}}
{{- define "minato.strategy" -}}
{{- $strategy := deepCopy (.values.updateStrategy | default dict) -}}
{{- if and (not $strategy.rollingUpdate) (eq ($strategy.type | default "RollingUpdate") "RollingUpdate") -}}
  {{- $_ := set $strategy "rollingUpdate" (dict "maxSurge" .surge "maxUnavailable" (sub 1 .surge)) -}}
{{- end -}}
{{- toJson $strategy -}}
{{- end -}}

{{/* Where the pods may run. Optional: priority, the default class; affinity, in the place of that of the values. */}}
{{- define "minato.placement" -}}
nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") (.values.nodeSelector | default dict) | toJson }}
{{- with .values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .affinity | default .values.affinity }}
affinity: {{ toJson . }}
{{- end }}
{{- with .values.priorityClassName | default .priority }}
priorityClassName: {{ . }}
{{- end }}
{{- with .root.Values.image.pullSecrets }}
imagePullSecrets:
{{- range . }}
- name: {{ quote . }}
{{- end }}
{{- end }}
{{- end -}}

{{/* A binding of the role .role to the account .account in .in. With .namespace, it is a Role there. Optional: also, a
second account. */}}
{{- define "minato.binding" -}}
{{- $kind := ternary "ClusterRole" "Role" (empty .namespace) -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ .role }}
  {{- with .namespace }}
  namespace: {{ . }}
  {{- end }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ .role }}}
subjects: [{kind: ServiceAccount, name: {{ .account }}, namespace: {{ .in }}}
  {{- with .also }}, {kind: ServiceAccount, name: {{ . }}, namespace: {{ $.in }}}{{ end }}]
{{- end -}}

{{/*
The replicas that the autoscaled Deployment .name in .namespace must keep stating, if any. Dropping the field would
shrink it to one pod. With server-side apply, that holds until the autoscaler has taken the field over. Helm's older
way of patching drops whatever its last manifest had, so an annotation records that.
*/}}
{{- define "minato.keptReplicas" -}}
{{- with lookup "apps/v1" "Deployment" $.namespace $.name -}}
  {{- $keep := or (dig "metadata" "annotations" "minato.io/replicas-kept" "" .)
        (not (lookup "autoscaling/v2" "HorizontalPodAutoscaler" $.namespace $.name)) -}}
  {{- range .metadata.managedFields -}}
    {{- if and (eq .operation "Apply") (hasPrefix "helm" .manager) (not .subresource) -}}
      {{- $keep = hasKey (dig "fieldsV1" "f:spec" dict .) "f:replicas" -}}
    {{- end -}}
  {{- end -}}
  {{- if $keep }}{{ max .spec.replicas $.least }}{{ end -}}
{{- end -}}
{{- end -}}

{{/*
A workload of ordinary pods: its account, rights, Lease, settings, disruption budget and pods. It needs root,
values, workload, name, namespace, selector, ports, and the resources that it reads beside Services.
Optional: labels of the pods, annotations of the Deployment, args, rules for the cluster, localRules for its
namespace, priority, spread for what happens if the pods cannot be spread, and pod for more fields of their spec.
*/}}
{{- define "minato.workload" -}}
{{- $config := mergeOverwrite (include "minato.domain" .root | fromYaml) (.values.config | default dict) | toYaml -}}
{{- $agents := .root.Release.Namespace -}}
{{- $everyNode := eq (.values.kind | default "Deployment") "DaemonSet" -}}
{{- $scaling := .values.autoscaling | default dict -}}
{{- if and $scaling.enabled (gt (int ($scaling.minReplicas | default 2)) (int ($scaling.maxReplicas | default 10))) -}}
  {{- fail (printf "the autoscaling of %s has more minReplicas than maxReplicas" .name) -}}
{{- end -}}
{{- if and $everyNode (or $scaling.enabled .values.topologySpreadConstraints) -}}
  {{- fail (printf "%s is a DaemonSet, which can have neither autoscaling nor topologySpreadConstraints" .name) -}}
{{- end -}}
{{- $kept := "" -}}
{{- $annotations := merge (dict) (.annotations | default dict) -}}
{{- if $scaling.enabled -}}
  {{- $kept = include "minato.keptReplicas" (dict "namespace" .namespace "name" .name "least" ($scaling.minReplicas | default 2)) -}}
  {{- if $kept }}{{ $_ := set $annotations "minato.io/replicas-kept" "true" }}{{ end -}}
{{- end -}}
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ .name }}, namespace: {{ .namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: {{ .name }}-pods}
rules:
- apiGroups: [""]
  resources: {{ concat (list "services") .reads | toJson }}
  verbs: [list, watch]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [list, watch]
{{- with .rules }}
{{ . }}
{{- end }}
---
{{ include "minato.binding" (dict "role" (print .name "-pods") "account" .name "in" .namespace) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: {{ .name }}-pods, namespace: {{ .namespace }}}
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases] # names the pod that writes status and Events
  resourceNames: [{{ .name }}]
  verbs: [get, create, update] # Argo CD applies no Leases
{{- with .localRules }}
{{ . }}
{{- end }}
---
{{ include "minato.binding" (dict "role" (print .name "-pods") "namespace" .namespace "account" .name "in" .namespace) }}
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: {{ .name }}, namespace: {{ .namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: {{ .name }}-silent-nodes, namespace: {{ $agents }}}
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [minato-nodes]
  verbs: [get, list, watch]
---
{{ include "minato.binding" (dict "role" (print .name "-silent-nodes") "namespace" $agents "account" .name "in" .namespace) }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ .name }}, namespace: {{ .namespace }}}
data:
  agent.yaml: |
    {{- $config | nindent 4 }}
{{- if $scaling.enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: {{ .name }}, namespace: {{ .namespace }}}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ .name }}}
  minReplicas: {{ $scaling.minReplicas | default 2 }}
  maxReplicas: {{ $scaling.maxReplicas | default 10 }}
  metrics:
  - type: Resource
    resource:
      name: cpu
      target: {type: Utilization, averageUtilization: {{ $scaling.targetCPUUtilizationPercentage | default 80 }}}
{{- end }}
{{- if not $everyNode }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ .name }}, namespace: {{ .namespace }}}
spec:
  selector: {matchLabels: {{ toJson .selector }}}
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
{{- end }}
---
apiVersion: apps/v1
kind: {{ ternary "DaemonSet" "Deployment" $everyNode }}
metadata:
  name: {{ .name }}
  namespace: {{ .namespace }}
  labels: {{ toJson .selector }}
  {{- with $annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- if $kept }}
  replicas: {{ $kept }}
  {{- else if not (or $everyNode $scaling.enabled) }}
  replicas: {{ ternary 2 .values.replicas (kindIs "invalid" .values.replicas) }}
  {{- end }}
  selector: {matchLabels: {{ toJson .selector }}}
  minReadySeconds: 3 # so that all nodes know a new pod before an old one ends
  {{- $surge := ternary 0 1 (not (empty .values.hostPorts)) }}{{/* a new pod may need the ports of an old one */}}
  {{ ternary "updateStrategy" "strategy" $everyNode }}: {{ include "minato.strategy" (dict "values" .values "surge" $surge) }}
  template:
    metadata:
      {{- $labels := merge (dict) .selector (.labels | default dict) }}
      {{- include "minato.podMetadata" (dict "values" .values "labels" $labels "config" $config) | nindent 6 }}
    spec:
      serviceAccountName: {{ .name }}
      {{- $grace := ternary (.values.terminationGracePeriodSeconds | default 300) 45 (eq .workload "ingress") }}
      terminationGracePeriodSeconds: {{ int $grace }} # the program drains by itself
      {{- include "minato.placement" . | nindent 6 }}
      {{- with .pod }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
      {{- if .values.topologySpreadConstraints }}
      topologySpreadConstraints:
      {{- range .values.topologySpreadConstraints }}
      {{- range $key, $value := dig "labelSelector" "matchLabels" dict . }}
        {{- if ne $value (get (merge (dict) $labels ($.values.podLabels | default dict)) $key) }}
          {{- fail (printf "a spread constraint of %s selects %s=%s, which its pods lack; leave out the labelSelector" $.name $key $value) }}
        {{- end }}
      {{- end }}
      - {{ set (deepCopy .) "labelSelector" (.labelSelector | default (dict "matchLabels" $.selector)) | toJson }}
      {{- end }}
      {{- else if not $everyNode }}
      topologySpreadConstraints:
      - topologyKey: kubernetes.io/hostname
        maxSkew: 1
        whenUnsatisfiable: {{ .spread | default "ScheduleAnyway" }}
        nodeTaintsPolicy: Honor # a node that is drained does not count
        labelSelector: {matchLabels: {{ toJson .selector }}}
        matchLabelKeys: [pod-template-hash]
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
        sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: "0"}]
      containers:
      - name: {{ .workload }}
        {{- include "minato.image" . | nindent 8 }}
        args:
        - --config=/etc/minato-agent/agent.yaml
        - --workload={{ .workload }}
        - --agent-namespace={{ $agents }}
        {{- range .args }}
        - {{ . }}
        {{- end }}
        ports: {{ toJson .ports }}
        resources: {{ .values.resources | default dict | toJson }}
        readinessProbe:
          httpGet: {path: /readyz, port: 10256}
          periodSeconds: 2
          failureThreshold: 2
          timeoutSeconds: 5
        livenessProbe:
          httpGet: {path: /livez, port: 10256}
          timeoutSeconds: 5
          failureThreshold: 6
          {{- if eq .workload "ingress" }}
          terminationGracePeriodSeconds: 45 # a stuck proxy does not wait for its requests
          {{- end }}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        volumeMounts:
        - {name: config, mountPath: /etc/minato-agent, readOnly: true}
        {{- if eq .workload "ingress" }}
        - {name: bodies, mountPath: /tmp}
        {{- else }}
        - {name: state, mountPath: /var/lib/minato-agent}
        {{- end }}
      volumes:
      - {name: config, configMap: {name: {{ .name }}}}
      {{- if eq .workload "ingress" }}
      - {name: bodies, emptyDir: {sizeLimit: 2Gi}} # buffered request bodies
      {{- else }}
      - {name: state, emptyDir: {}} # the names, for a restart while the API is down
      {{- end }}
{{- end -}}
