# Asks for a password, and limits the rate and the body size. It needs the Secret admins.
apiVersion: v1
kind: ConfigMap
metadata:
  name: admin
data:
  auth-type: basic
  auth-secret: admins
  limit-rps: "10"
  proxy-body-size: 1m
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: admin
spec:
  parentRefs:
  - name: edge
  hostnames: [admin.example.com]
  rules:
  - filters:
    - type: ExtensionRef
      extensionRef: {group: "", kind: ConfigMap, name: admin}
    backendRefs:
    - {name: shop-v1, port: 80}
