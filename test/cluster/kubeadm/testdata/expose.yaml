# The Service and the Ingress have addresses of the nodes' network. It needs testdata/web.yaml.
apiVersion: v1
kind: Namespace
metadata:
  name: metallb-system
---
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata:
  name: default
  namespace: metallb-system
spec:
  addresses: [172.30.0.200-172.30.0.210]
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata:
  name: default
  namespace: metallb-system
spec:
  interfaces: [eth0]
---
apiVersion: v1
kind: Service
metadata:
  name: exposed
spec:
  type: LoadBalancer
  loadBalancerIP: 172.30.0.200
  selector: {app: web}
  ports:
  - port: 80
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: headers
data: {X-Frame-Options: DENY}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations: {nginx.ingress.kubernetes.io/custom-headers: default/headers}
spec:
  ingressClassName: minato
  rules:
  - http:
      paths:
      - path: /
        pathType: Prefix
        backend: {service: {name: web, port: {number: 80}}}
