# Namespace a protects its sites, and namespace b tries to change them. NODE is the address of a node.
{apiVersion: v1, kind: Namespace, metadata: {name: a}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: b}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: web, namespace: a}
data:
  nginx.conf: |
    user nginx;
    events {}
    http {
        server { listen 80; return 200; }
        server { listen 81; if ($http_authorization) { return 200; } return 401; }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: a}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: nginx
        image: nginx:1.12
        volumeMounts: [{name: config, mountPath: /etc/nginx/nginx.conf, subPath: nginx.conf}]
      volumes: [{name: config, configMap: {name: web}}]
---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: a}, spec: {selector: {app: web}, ports: [{port: 80}]}}
---
apiVersion: v1
kind: Service
metadata: {name: auth, namespace: a}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 81}]}
---
apiVersion: v1
kind: Service
metadata: {name: node, namespace: b}
spec: {type: ExternalName, externalName: NODE}
---
apiVersion: v1
kind: Service
metadata: {name: welcome, namespace: b}
spec: {type: ExternalName, externalName: web.a.svc.cluster.local}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public, namespace: a}
spec: {gatewayClassName: minato, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: private, namespace: a}
spec:
  gatewayClassName: minato
  listeners: [{name: http, port: 80, protocol: HTTP}]
  infrastructure: {annotations: {service.beta.kubernetes.io/load-balancer-source-ranges: 0.0.0.0/0}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: a}
spec:
  parentRefs: [{name: public}, {name: private}]
  rules:
  - backendRefs: [{name: web, port: 80}]
  - backendRefs: [{name: web, port: 80}]
    matches: [{path: {value: /login}}]
    filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, http: {}, backendRef: {name: auth, port: 80}}}]
