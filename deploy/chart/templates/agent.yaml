{{- include "minato.defaults" . -}}
{{- if .Values.agent.components -}}
{{- $pods := dict "root" . "values" .Values.agent "priority" "system-node-critical"
  "labels" (dict "app.kubernetes.io/name" "minato-agent") "config" (include (print .Template.BasePath "/config.yaml") .) -}}
{{- /* `minato migrate cluster` keeps the agent off a node by this label. A node needs to match only one of the terms. */ -}}
{{- $on := dict "key" "minato.io/agent" "operator" "NotIn" "values" (list "off") -}}
{{- $required := "requiredDuringSchedulingIgnoredDuringExecution" -}}
{{- $affinity := merge (deepCopy (.Values.agent.affinity | default dict))
  (dict "nodeAffinity" (dict $required (dict "nodeSelectorTerms" (list dict)))) -}}
{{- range (index $affinity.nodeAffinity $required).nodeSelectorTerms -}}
  {{- $_ := set . "matchExpressions" (append (.matchExpressions | default list) $on) -}}
{{- end -}}
{{- $_ := set $pods "affinity" $affinity -}}
{{- $health := include "minato.agentConfig" . | fromYaml | dig "health-port" 10256 | int -}}
{{- $controller := include "minato.controller" . -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: minato-agent
  namespace: {{ .Release.Namespace }}
---
# It has no address of its own. Its endpoints say which nodes have a live agent.
apiVersion: v1
kind: Service
metadata:
  name: minato-agent
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: minato-agent}
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  selector: {app.kubernetes.io/name: minato-agent}
  ports:
  - {name: metrics, port: 10249}
  {{- if has "proxy" .Values.agent.components }}
  - {name: proxy, port: {{ $health }}} # tells Ingress pods that the agents forward TCPRoutes and UDPRoutes
  {{- end }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: minato-agent
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: minato-agent}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: minato-agent}
  # The new agent of a node takes over from the old one while both run, so that clients notice nothing.
  updateStrategy: {{ include "minato.strategy" (dict "values" .Values.agent "surge" 1) }}
  template:
    metadata:
      {{- include "minato.podMetadata" $pods | nindent 6 }}
    spec:
      serviceAccountName: minato-agent
      hostNetwork: true
      {{- if has "ingress" .Values.agent.components }}
      # After a new agent has taken over, the old one finishes its HTTP requests.
      terminationGracePeriodSeconds: {{ int (.Values.ingress.terminationGracePeriodSeconds | default 300) }}
      {{- end }}
      dnsPolicy: Default # the cluster's DNS is behind a Service
      {{- include "minato.placement" $pods | nindent 6 }}
      containers:
      - name: agent
        {{- include "minato.image" $pods | nindent 8 }}
        args:
        - --config=/etc/minato-agent/agent.yaml
        - --node-name=$(NODE_NAME)
        - --heartbeat-key-file=/etc/minato-heartbeat/key
        {{- if $controller }}
        - --controller-dir=/etc/minato-shared
        {{- end }}
        {{- if and (has "ingress" .Values.agent.components)
              (not (include "minato.gatewayAPI" (dict "root" . "values" .Values.ingress))) }}
        - --gateway-api=false
        {{- end }}
        resources: {{ .Values.agent.resources | default dict | toJson }}
        # Do not declare ports: the scheduler would find them in use by the old agent, and never start the new one.
        #
        # All agents of a node have the same ports, so the old one may still answer there. Only the first probe asks the
        # new one itself. The others ask at the loopback, because the machine may not have the address of its Node.
        startupProbe:
          exec: {command: [/minato-agent, --config=/etc/minato-agent/agent.yaml, --started]}
          periodSeconds: 2
          timeoutSeconds: 5
          failureThreshold: 150
          {{- if has "ingress" .Values.agent.components }}
          terminationGracePeriodSeconds: 30
          {{- end }}
        readinessProbe: # kube-proxy may have the port, and has no /readyz
          httpGet: {host: 127.0.0.1, path: /livez, port: {{ $health }}}
        livenessProbe:
          httpGet: {host: 127.0.0.1, path: /livez, port: {{ $health }}}
          failureThreshold: 6
          {{- if has "ingress" .Values.agent.components }}
          terminationGracePeriodSeconds: 30
          {{- end }}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          seccompProfile: {type: RuntimeDefault}
          {{- with .Values.agent.seLinuxOptions }}
          seLinuxOptions: {{ toJson . }}
          {{- end }}
          capabilities:
            drop: [ALL]
            add:
            - NET_ADMIN # rules of nftables, and connections that are tracked
            - NET_RAW # ARP and NDP for the addresses of load balancers, and TCP resets
            {{- if has "ingress" .Values.agent.components }}
            - NET_BIND_SERVICE # ports 80 and 443 of Ingress
            {{- end }}
        volumeMounts:
        - {name: config, mountPath: /etc/minato-agent, readOnly: true}
        - {name: heartbeat, mountPath: /etc/minato-heartbeat, readOnly: true}
        {{- if $controller }}
        - {name: shared, mountPath: /etc/minato-shared, readOnly: true}
        {{- end }}
        - {name: state, mountPath: /var/lib/minato-agent}
        - {name: settings, mountPath: /host/proc/sys/net}
        - {name: xtables-lock, mountPath: /run/xtables.lock}
      volumes:
      - name: config
        configMap: {name: minato-agent}
      {{- if and $controller .Values.agent.createHeartbeatKey (not (include "minato.connected" .)) }}
      - name: heartbeat # the pod waits until the controller has made the key
        secret: {secretName: minato-shared, optional: false, items: [{key: heartbeat-key, path: key}]}
      {{- else }}
      - name: heartbeat # docs/guides/loadbalancer.md says how to create this Secret
        secret: {secretName: minato-heartbeat, optional: true, items: [{key: key, path: key}]}
      {{- end }}
      {{- if $controller }}
      - name: shared
        secret: {secretName: minato-shared, optional: true}
      {{- end }}
      - name: state # by which an agent takes over from another
        hostPath: {path: /var/lib/minato-agent, type: DirectoryOrCreate}
      - name: settings # how long idle connections are remembered; the container's own /proc/sys is read-only
        hostPath: {path: /proc/sys/net, type: Directory}
      - name: xtables-lock # shared by all programs that change iptables
        hostPath: {path: /run/xtables.lock, type: FileOrCreate}
{{- end }}
