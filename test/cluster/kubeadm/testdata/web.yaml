# Each page is the name of the pod. With its usual limits, nginx would close idle connections while it is busy.
apiVersion: v1
kind: ConfigMap
metadata:
  name: web
data:
  nginx.conf: |
    user nginx;
    events { worker_connections 10000; }
    http {
        access_log off;
        keepalive_requests 1000000000;
        server {
            listen 80;
            location / { return 200 "$hostname\n"; }
        }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 2
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      containers:
      - name: nginx
        image: nginx:1.12
        resources: {requests: {cpu: 200m}} # without a request, pods that start can keep it from the CPUs for seconds
        readinessProbe:
          httpGet: {port: 80}
        volumeMounts:
        - {name: config, mountPath: /etc/nginx/nginx.conf, subPath: nginx.conf}
      volumes:
      - name: config
        configMap: {name: web}
---
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  type: NodePort
  clusterIP: 10.96.0.80
  selector: {app: web}
  ports:
  - port: 80
    nodePort: 30080
