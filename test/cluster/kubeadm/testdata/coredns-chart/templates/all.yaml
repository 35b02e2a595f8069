{{- if .Values.deployment.enabled }}
{{- $pods := dict "k8s-app" .Values.k8sAppLabelOverride "app.kubernetes.io/name" "coredns" "app.kubernetes.io/instance" .Release.Name }}
{{- $labels := merge (dict "helm.sh/chart" "coredns-1.31.0") $pods | toJson }}
apiVersion: v1
kind: Service
metadata: {name: {{ .Values.service.name }}, labels: {{ $labels }}}
spec:
  clusterIP: {{ .Values.service.clusterIP }}
  selector: {{ .Values.service.selector | default $pods | toJson }}
  ports: [{name: udp-53, port: 53, protocol: UDP}, {name: tcp-53, port: 53, protocol: TCP}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: coredns, labels: {{ $labels }}}
data:
  Corefile: |
    dns://.:53 {
    {{- range (first .Values.servers).plugins }}
      {{ .name }} {{ .parameters }}{{ with .configBlock }} {
        {{- nindent 8 . }}
      }{{ end }}
    {{- end }}
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: coredns, labels: {{ $labels }}}
spec:
  replicas: {{ .Values.replicaCount }}
  selector: {matchLabels: {{ toJson $pods }}}
  template:
    metadata: {labels: {{ toJson $pods }}}
    spec:
      serviceAccountName: coredns # kubeadm's
      dnsPolicy: Default
      volumes: [{name: corefile, configMap: {name: coredns}}]
      containers:
      - name: coredns
        image: {{ .Values.image.repository }}:{{ .Values.image.tag }}
        args: [-conf, /etc/coredns/Corefile]
        volumeMounts: [{name: corefile, mountPath: /etc/coredns}]
        readinessProbe: {httpGet: {path: /ready, port: 8181}}
{{- end }}
