{{- include "minato.defaults" . -}}
{{- $values := deepCopy (.Values.controller | default dict) -}}
{{- if include "minato.controller" . -}}
{{- $namespace := .Release.Namespace -}}
{{- $account := dict "account" "minato-controller" "in" $namespace -}}
{{- $balances := has "loadbalancer" .Values.agent.components -}}
{{- $labels := dict "app.kubernetes.io/name" "minato-controller" -}}
{{- /* It may be needed before any node is Ready, and it must soon leave a node that has failed. */ -}}
{{- $tolerations := list (dict "key" "CriticalAddonsOnly" "operator" "Exists") -}}
{{- range list "node-role.kubernetes.io/control-plane" "node.kubernetes.io/not-ready" "node.kubernetes.io/network-unavailable"
      "node.cloudprovider.kubernetes.io/uninitialized" -}}
  {{- $tolerations = append $tolerations (dict "key" . "operator" "Exists" "effect" "NoSchedule") -}}
{{- end -}}
{{- $tolerations = append $tolerations
  (dict "key" "node.kubernetes.io/unreachable" "operator" "Exists" "effect" "NoExecute" "tolerationSeconds" 10) -}}
{{- $_ := set $values "tolerations" (concat $tolerations ($values.tolerations | default list)) -}}
{{- $pods := dict "root" . "values" $values "priority" "system-cluster-critical" "labels" $labels
  "config" (include (print .Template.BasePath "/config.yaml") .) -}}
{{- $nodeList := list "minato-node-list" -}}
{{- range until 8 -}}
  {{- $nodeList = append $nodeList (print "minato-node-list-" .) -}}
{{- end -}}
# The controller works for the whole cluster, so that the account of the nodes needs no rights for that.
apiVersion: v1
kind: ServiceAccount
metadata: {name: minato-controller, namespace: {{ $namespace }}}
---
apiVersion: v1
kind: Secret # the controller fills it with the key of the heartbeats, and with the addresses of the API
metadata: {name: minato-shared, namespace: {{ $namespace }}}
{{- range $nodeList }}
---
apiVersion: v1
kind: ConfigMap # in a large cluster, the controller fills it with Nodes, so that the agents need not watch them
metadata: {name: {{ . }}, namespace: {{ $namespace }}}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: minato-node-list, namespace: {{ $namespace }}}
rules:
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: {{ toJson $nodeList }}
  verbs: [list, watch]
---
{{ include "minato.agentBinding" (dict "root" . "role" "minato-node-list" "namespace" $namespace) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: minato-controller}
rules:
- apiGroups: [""]
  resources: [services] # an Event refers to the Service as it is now
  verbs: [get]
{{- if $balances }}
{{ include "minato.addressRules" . }}
{{- end }}
{{- if $values.createPoolCRDs }}
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions]
  resourceNames: [ipaddresspools.metallb.io, l2advertisements.metallb.io, bgpadvertisements.metallb.io,
    bgppeers.metallb.io, bfdprofiles.metallb.io, communities.metallb.io, servicebgpstatuses.metallb.io,
    servicel2statuses.metallb.io]
  verbs: [get, create, patch]
{{- end }}
---
{{ include "minato.binding" (merge (dict "role" "minato-controller") $account) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: minato-controller, namespace: {{ $namespace }}}
rules:
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [minato-shared]
  verbs: [list, watch, update]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: {{ toJson $nodeList }}
  verbs: [patch]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [minato-nodes]
  verbs: [get, list, watch]
---
{{ include "minato.binding" (merge (dict "role" "minato-controller" "namespace" $namespace) $account) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: minato-controller-system, namespace: kube-system}
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases] # the same Lease as that of agents without a controller
  resourceNames: [minato]
  verbs: [get, create, update]
- apiGroups: [""]
  resources: [configmaps] # they have a name of the API that outlasts its addresses
  resourceNames: [kube-proxy, kubeadm-config]
  verbs: [get]
---
{{ include "minato.binding" (merge (dict "role" "minato-controller-system" "namespace" "kube-system") $account) }}
{{- if $balances }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: minato-controller-pools, namespace: {{ include "minato.pools" . }}}
rules:
{{ include "minato.poolStatusRules" . }}
{{ include "minato.announcedRules" . }}
---
{{ include "minato.binding" (merge (dict "role" "minato-controller-pools" "namespace" (include "minato.pools" .)) $account) }}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: minato-controller
  namespace: {{ $namespace }}
  labels: {{ toJson $labels }}
spec:
  replicas: 1
  selector: {matchLabels: {{ toJson $labels }}}
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1} # the new pod may need the port of the old one
  template:
    metadata:
      {{- include "minato.podMetadata" $pods | nindent 6 }}
    spec:
      serviceAccountName: minato-controller
      hostNetwork: true
      dnsPolicy: Default
      {{- include "minato.placement" $pods | nindent 6 }}
      {{- if not $values.affinity }}
      affinity: # its token is then not on the nodes of tenants
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            preference: {matchExpressions: [{key: node-role.kubernetes.io/control-plane, operator: Exists}]}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
      - name: controller
        {{- include "minato.image" $pods | nindent 8 }}
        args:
        - --config=/etc/minato-agent/agent.yaml
        - --workload=controller
        - --node-name=$(NODE_NAME)
        - --heartbeat-key-file=/etc/minato-heartbeat/key
        - --controller-dir=/etc/minato-shared
        {{- if $values.createPoolCRDs }}
        - --create-pool-crds
        {{- end }}
        ports: [{name: metrics, containerPort: 10263, protocol: TCP}]
        resources: {{ $values.resources | default dict | toJson }}
        readinessProbe:
          httpGet: {host: 127.0.0.1, path: /readyz, port: 10263}
          periodSeconds: 2
          timeoutSeconds: 5
        livenessProbe:
          httpGet: {host: 127.0.0.1, path: /livez, port: 10263}
          timeoutSeconds: 5
          failureThreshold: 6
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        volumeMounts:
        - {name: config, mountPath: /etc/minato-agent, readOnly: true}
        - {name: heartbeat, mountPath: /etc/minato-heartbeat, readOnly: true}
        - {name: shared, mountPath: /etc/minato-shared, readOnly: true}
      volumes:
      - {name: config, configMap: {name: minato-agent}}
      - {name: heartbeat, secret: {secretName: minato-heartbeat, optional: true}}
      - {name: shared, secret: {secretName: minato-shared, optional: true}}
{{- else if $values.createPoolCRDs -}}
  {{- fail "controller.createPoolCRDs is set, but these values have no controller; run `kubectl apply -f deploy/crds.yaml`, or apply a release's metallb-crds.yaml" -}}
{{- end }}
