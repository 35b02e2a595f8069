# A web server behind every kind of address.
apiVersion: apps/v1
kind: Deployment
metadata: {name: site}
spec:
  selector: {matchLabels: {app: site}}
  template:
    metadata: {labels: {app: site}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: site
        image: busybox
        command: [sh, -c, 'echo hello >/tmp/index.html; exec httpd -f -h /tmp']
---
apiVersion: v1
kind: Service
metadata: {name: site}
spec:
  type: LoadBalancer
  ipFamilyPolicy: PreferDualStack
  selector: {app: site}
  ports: [{port: 80, nodePort: 30080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: site}
spec:
  ingressClassName: minato
  defaultBackend: {service: {name: site, port: {number: 80}}}
