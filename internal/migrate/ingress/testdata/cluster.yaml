# Two installations of ingress-nginx. report.txt and values.yaml are what `migrate ingress` prints for them.
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: external}
spec: {controller: k8s.io/external}
---
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: edge, name: outer}
spec:
  replicas: 3
  selector: {matchLabels: {app: outer}}
  template:
    metadata: {labels: {app: outer}}
    spec:
      containers:
      - name: controller
        image: example.com/controller
        args: [/nginx-ingress-controller, --controller-class=k8s.io/external, --election-id=outer,
          --configmap=$(POD_NAMESPACE)/outer, --publish-service=$(POD_NAMESPACE)/outer,
          --tcp-services-configmap=$(POD_NAMESPACE)/tcp, --udp-services-configmap=$(POD_NAMESPACE)/udp,
          --default-ssl-certificate, $(CERTIFICATE), --default-backend-service=edge/errors,
          "--time-buckets=0.1,1", --maxmind-license-key=swordfish]
        env:
        - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: CERTIFICATE, value: $(POD_NAMESPACE)/wildcard}
        ports:
        - {name: http, containerPort: 80}
        - {name: https, containerPort: 443}
        - {name: webhook, containerPort: 8443}
---
apiVersion: v1
kind: ConfigMap
metadata: {namespace: edge, name: outer}
data: {use-forwarded-headers: "true", block-user-agents: crawler, worker-processes: "4", enable-opentelemetry: "true"}
---
apiVersion: v1
kind: ConfigMap
metadata: {namespace: edge, name: tcp}
data: {"22": "git/ssh:22", "5432": "git/database:5432"}
---
apiVersion: v1
kind: ConfigMap
metadata: {namespace: edge, name: udp}
data: {"53": "git/names:53"}
---
apiVersion: v1
kind: Service
metadata:
  namespace: edge
  name: outer
  annotations:
    metallb.io/loadBalancerIPs: 192.0.2.10
    metallb.io/address-pool: public
    external-dns.alpha.kubernetes.io/hostname: edge.example.com
    meta.helm.sh/release-name: outer
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  loadBalancerSourceRanges: [198.51.100.0/24]
  selector: {app: outer}
  ports:
  - {name: http, port: 80, targetPort: http}
  - {name: https, port: 443, targetPort: https}
  - {name: ssh, port: 22}
  - {name: dns, port: 53, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata: {namespace: edge, name: an-internal-one}
spec: {type: LoadBalancer, loadBalancerIP: 192.0.2.11, selector: {app: outer}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {namespace: edge, name: admission}
spec: {selector: {app: outer}, ports: [{port: 443, targetPort: webhook}]}
---
apiVersion: v1
kind: Service
metadata: {namespace: edge, name: errors}
spec: {ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: internal, annotations: {ingressclass.kubernetes.io/is-default-class: "true"}}
spec: {controller: k8s.io/internal}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {namespace: edge, name: inner}
spec:
  selector: {matchLabels: {app: inner}}
  template:
    metadata: {labels: {app: inner}}
    spec:
      nodeSelector: {ingress-ready: "true"}
      tolerations: [{key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}]
      containers:
      - name: controller
        image: example.com/ingress-nginx/controller:v1
        args: [--controller-class=k8s.io/internal, --configmap=edge/inner]
        ports: [{containerPort: 80, hostPort: 80}, {containerPort: 443, hostPort: 443}]
status: {desiredNumberScheduled: 4}
---
apiVersion: v1
kind: ConfigMap
metadata: {namespace: edge, name: inner}
data: {proxy-body-size: "0"}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {namespace: shop, name: web}
spec:
  ingressClassName: external
  tls: [{hosts: [shop.example.com], secretName: shop}]
  rules:
  - host: shop.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {namespace: login, name: outpost}
spec:
  ingressClassName: external
  rules:
  - host: shop.example.com
    http: {paths: [{path: /outpost, pathType: Prefix, backend: {service: {name: outpost, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  namespace: shop
  name: admin
  annotations: {nginx.ingress.kubernetes.io/auth-type: basic, nginx.ingress.kubernetes.io/auth-secret: staff}
spec:
  rules:
  - host: admin.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
