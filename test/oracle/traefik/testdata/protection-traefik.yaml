apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {namespace: default, name: office}
spec:
  ipAllowList: {sourceRange: [127.0.1.0/24, 127.0.2.7]}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {namespace: default, name: login}
spec:
  basicAuth: {secret: users, realm: staff, removeHeader: true}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {namespace: default, name: body}
spec:
  buffering: {maxRequestBodyBytes: 1024}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {namespace: default, name: rate}
spec:
  rateLimit: {average: 1, period: 1m, burst: 3}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {namespace: default, name: two}
spec:
  inFlightReq: {amount: 2, sourceCriterion: {ipStrategy: {}}}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {namespace: default, name: to-https}
spec:
  redirectScheme: {scheme: https}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {namespace: default, name: cors}
spec:
  headers: {accessControlAllowOriginList: ["https://a.test"], accessControlAllowMethods: [PUT]}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {namespace: default, name: no-secret}
spec:
  basicAuth: {secret: missing}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {namespace: default, name: invalid}
spec:
  ipAllowList: {sourceRange: [127.0.1.0/33]}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {namespace: default, name: site}
spec:
  entryPoints: [web]
  routes:
  - match: PathPrefix(`/open`)
    services: [{name: web, port: 80}]
  - match: PathPrefix(`/office`)
    middlewares: [{name: office}]
    services: [{name: web, port: 80}]
  - match: PathPrefix(`/login`)
    middlewares: [{name: login}]
    services: [{name: web, port: 80}]
  - match: PathPrefix(`/body`)
    middlewares: [{name: body}]
    services: [{name: web, port: 80}]
  - match: PathPrefix(`/rate`)
    middlewares: [{name: rate}]
    services: [{name: web, port: 80}]
  - match: PathPrefix(`/two`)
    middlewares: [{name: two}]
    services: [{name: web, port: 80}]
  - match: PathPrefix(`/all`)
    middlewares: [{name: rate}, {name: office}, {name: login}, {name: body}]
    services: [{name: web, port: 80}]
  - match: PathPrefix(`/redirect`)
    middlewares: [{name: login}, {name: to-https}]
    services: [{name: web, port: 80}]
  - match: PathPrefix(`/cors`)
    middlewares: [{name: cors}, {name: login}]
    services: [{name: web, port: 80}]
  - match: PathPrefix(`/missing`)
    middlewares: [{name: missing}]
    services: [{name: web, port: 80}]
  - match: PathPrefix(`/no-secret`)
    middlewares: [{name: no-secret}]
    services: [{name: web, port: 80}]
  - match: PathPrefix(`/invalid`)
    middlewares: [{name: invalid}]
    services: [{name: web, port: 80}]
