apiVersion: v1
kind: ConfigMap
metadata: {name: office}
data:
  allowlist-source-range: "127.0.1.0/24, 127.0.2.7"
---
apiVersion: v1
kind: ConfigMap
metadata: {name: login}
data:
  auth-type: basic
  auth-secret: users
  auth-realm: staff
---
apiVersion: v1
kind: ConfigMap
metadata: {name: body}
data:
  proxy-body-size: 1k
---
apiVersion: v1
kind: ConfigMap
metadata: {name: rate}
data:
  limit-rpm: "1"
  limit-burst-multiplier: "2"
---
apiVersion: v1
kind: ConfigMap
metadata: {name: two}
data:
  limit-connections: "2"
---
apiVersion: v1
kind: ConfigMap
metadata: {name: no-secret}
data:
  auth-type: basic
  auth-secret: missing
---
apiVersion: v1
kind: ConfigMap
metadata: {name: invalid}
data:
  allowlist-source-range: 127.0.1.0/33
---
apiVersion: v1
kind: ConfigMap
metadata: {name: all}
data:
  limit-rpm: "1"
  limit-burst-multiplier: "2"
  allowlist-source-range: "127.0.1.0/24, 127.0.2.7"
  auth-type: basic
  auth-secret: users
  auth-realm: staff
  proxy-body-size: 1k
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: site}
spec:
  parentRefs: [{name: edge}]
  rules:
  - matches: [{path: {value: /open}}]
    backendRefs: [{name: web, port: 80}]
  - matches: [{path: {value: /office}}]
    filters:
    - {type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: office}}
    backendRefs: [{name: web, port: 80}]
  - matches: [{path: {value: /login}}]
    filters:
    - {type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: login}}
    backendRefs: [{name: web, port: 80}]
  - matches: [{path: {value: /body}}]
    filters:
    - {type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: body}}
    backendRefs: [{name: web, port: 80}]
  - matches: [{path: {value: /rate}}]
    filters:
    - {type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: rate}}
    backendRefs: [{name: web, port: 80}]
  - matches: [{path: {value: /two}}]
    filters:
    - {type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: two}}
    backendRefs: [{name: web, port: 80}]
  - matches: [{path: {value: /all}}]
    filters:
    - {type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: all}}
    backendRefs: [{name: web, port: 80}]
  - matches: [{path: {value: /redirect}}]
    filters:
    - {type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: login}}
    - {type: RequestRedirect, requestRedirect: {scheme: https}}
  - matches: [{path: {value: /cors}}]
    filters:
    - {type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: login}}
    - {type: CORS, cors: {allowOrigins: ["https://a.test"], allowMethods: [PUT]}}
    backendRefs: [{name: web, port: 80}]
  - matches: [{path: {value: /missing}}]
    filters:
    - {type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: missing}}
    backendRefs: [{name: web, port: 80}]
  - matches: [{path: {value: /no-secret}}]
    filters:
    - {type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: no-secret}}
    backendRefs: [{name: web, port: 80}]
  - matches: [{path: {value: /invalid}}]
    filters:
    - {type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: invalid}}
    backendRefs: [{name: web, port: 80}]
