# Strips a prefix: a request for api.example.com/v2/index.html reaches the pods as /index.html.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: api
spec:
  parentRefs:
  - name: edge
  hostnames: [api.example.com]
  rules:
  - matches:
    - path: {type: PathPrefix, value: /v2}
    filters:
    - type: URLRewrite
      urlRewrite:
        path: {type: ReplacePrefixMatch, replacePrefixMatch: /}
    backendRefs:
    - {name: shop-v2, port: 80}
