# nginx answers with the pod's name and the client's address. A terminating pod serves on, so that no connection may
# end in a rolling update.
apiVersion: v1
kind: ConfigMap
metadata: {name: web}
data:
  web.conf: |
    server {
      listen 80;
      listen [::]:80;
      access_log off;
      keepalive_requests 1000000;
      location = / { return 200 "$hostname $remote_addr"; }
      location = /large { root /tmp; }
    }
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  ipFamilyPolicy: PreferDualStack
  selector: {app: web}
  ports: [{port: 80}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: NODE}
spec:
  replicas: 0
  selector: {matchLabels: {node: NODE}}
  template:
    metadata: {labels: {app: web, node: NODE}}
    spec:
      nodeName: NODE
      terminationGracePeriodSeconds: 300
      volumes: [{name: conf, configMap: {name: web}}]
      containers:
      - name: nginx
        image: nginx:1.12
        command: [sh, -c, 'truncate -s 1M /tmp/large; nginx; exec sleep infinity']
        volumeMounts: [{name: conf, mountPath: /etc/nginx/conf.d}]
        readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1, timeoutSeconds: 10}
