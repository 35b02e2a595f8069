# The Gateway shared accepts routes from the namespaces with the label gateway: shared.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: shared
spec:
  gatewayClassName: minato
  listeners:
  - name: http
    protocol: HTTP
    port: 80
    allowedRoutes:
      namespaces:
        from: Selector
        selector:
          matchLabels: {gateway: shared}
---
apiVersion: v1
kind: Namespace
metadata:
  name: team
  labels: {gateway: shared}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: moved
  namespace: team
spec:
  parentRefs:
  - {name: shared, namespace: default}
  rules:
  - filters:
    - type: RequestRedirect
      requestRedirect: {hostname: shop.example.com}
