# A web server whose page is in a persistent volume. When it is stopped, it needs two seconds and DNS.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
      - name: web
        image: busybox
        imagePullPolicy: Never
        command:
        - sh
        - -c
        - |
          cd /data
          [ -e index.html ] || echo "written by $HOSTNAME" >index.html
          trap 'sleep 2; nslookup kubernetes.default.svc.cluster.local >saved; exit' TERM
          httpd -f &
          wait
        volumeMounts: [{name: data, mountPath: /data}, {name: data, mountPath: /part, subPath: part}]
        resources: {limits: {memory: 64Mi}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  ingressClassName: minato
  rules:
  - host: SITE
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
