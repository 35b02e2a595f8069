# The marks of a Cilium that replaces kube-proxy. nginx holds its health port, and serves only /healthz there.
apiVersion: v1
kind: ConfigMap
metadata: {name: cilium-config, namespace: kube-system}
data:
  kube-proxy-replacement: "true"
  kube-proxy-replacement-healthz-bind-address: 0.0.0.0:10256
  nginx.conf: |
    user nginx;
    events {}
    http { access_log off; server { listen 10256; location = /healthz { return 200 cilium; } location / { return 404; } } }
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: cilium, namespace: kube-system}
spec:
  selector: {matchLabels: {k8s-app: cilium}}
  template:
    metadata: {labels: {k8s-app: cilium}}
    spec:
      hostNetwork: true
      containers:
      - name: cilium-agent
        image: nginx:1.12
        readinessProbe: {httpGet: {path: /healthz, port: 10256}, periodSeconds: 2}
        volumeMounts: [{name: config, mountPath: /etc/nginx/nginx.conf, subPath: nginx.conf}]
      volumes: [{name: config, configMap: {name: cilium-config}}]
