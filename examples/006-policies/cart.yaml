# A connection needs both the egress of its client and the ingress of its server.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: cart-to-web}
spec:
  podSelector: {matchLabels: {app: cart}}
  policyTypes: [Egress]
  egress:
  - to: [{podSelector: {matchLabels: {app: web}}}]
    ports: [{port: http}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web-from-cart}
spec:
  podSelector: {matchLabels: {app: web}}
  policyTypes: [Ingress]
  ingress:
  - from: [{podSelector: {matchLabels: {app: cart}}}]
    ports: [{port: http}]
