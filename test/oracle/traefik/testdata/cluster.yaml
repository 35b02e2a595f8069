# No two routes that match the same request have the same priority, because Traefik breaks such ties at random.
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: blog}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web, namespace: shop}, spec: {
  selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [
    {name: app, image: example.com/app:1, ports: [{name: http, containerPort: 8080}]}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: api, namespace: shop}, spec: {
  selector: {matchLabels: {app: api}}, template: {metadata: {labels: {app: api}}, spec: {containers: [
    {name: app, image: example.com/app:1, ports: [{name: http, containerPort: 3000}, {containerPort: 9090}]}]}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web, namespace: blog}, spec: {
  selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [
    {name: app, image: example.com/app:1, ports: [{name: http, containerPort: 2368}]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {
  selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: api, namespace: shop}, spec: {
  selector: {app: api}, ports: [{name: rest, port: 80, targetPort: http}, {name: metrics, port: 9090}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: admin, namespace: shop}, spec: {
  selector: {app: api}, ports: [{name: http, port: 8000, targetPort: 3000}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: static, namespace: shop}, spec: {
  selector: {app: web}, ports: [{port: 80, targetPort: http}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: fallback, namespace: shop}, spec: {
  selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: headless, namespace: shop}, spec: {
  clusterIP: None, selector: {app: web}, ports: [{port: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: idle, namespace: shop}, spec: {
  selector: {app: nothing}, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: external, namespace: shop}, spec: {
  type: ExternalName, externalName: outside.example.com, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: blog}, spec: {
  selector: {app: web}, ports: [{name: http, port: 80, targetPort: http}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: headers, namespace: shop}, spec: {
  headers: {frameDeny: true}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: strip, namespace: shop}, spec: {
  stripPrefix: {prefixes: [/api]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: both, namespace: shop}, spec: {
  chain: {middlewares: [{name: headers}, {name: strip}]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: bad-chain, namespace: shop}, spec: {
  chain: {middlewares: [{name: headers}, {name: gone}]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: TraefikService, metadata: {name: split, namespace: shop}, spec: {
  weighted: {services: [{name: web, port: 80, weight: 3}, {name: mirror, kind: TraefikService, weight: 1}]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: TraefikService, metadata: {name: mirror, namespace: shop}, spec: {
  mirroring: {name: api, port: rest, mirrors: [{name: static, port: 80, percent: 100}]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: TraefikService, metadata: {name: bad-mirror, namespace: shop}, spec: {
  mirroring: {name: api, port: 80, mirrors: [{name: gone, port: 80, percent: 10}]}}}
---
# The second route for /dup replaces the first one, because Traefik names a router after its object and rule.
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: shop, namespace: shop}, spec: {routes: [
  {kind: Rule, match: 'Host(`shop.example.com`)', services: [{name: web, port: 80}]},
  {kind: Rule, match: 'Host(`shop.example.com`) && PathPrefix(`/api`)',
    middlewares: [{name: strip}], services: [{name: api, port: 80}]},
  {kind: Rule, match: 'Host(`shop.example.com`) && PathPrefix(`/api/admin/`)',
    middlewares: [{name: both}], services: [{name: admin, port: http}]},
  {kind: Rule, match: 'Host(`shop.example.com`) && Path(`/metrics`)', services: [{name: api, port: 9090}]},
  {kind: Rule, match: 'Host("shop.example.com") && (PathPrefix("/img/") || Path("/a b"))',
    services: [{name: static, port: 80}]},
  {kind: Rule, match: 'Host(`shop.example.com`) && PathPrefix(`/api/old`)',
    priority: 10, services: [{name: static, port: 80}]},
  {kind: Rule, match: 'Host(`shop.example.com`) && PathPrefix(`/dup`)', services: [{name: api, port: 80}]},
  {kind: Rule, match: 'Host(`shop.example.com`) && PathPrefix(`/dup`)', services: [{name: static, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: blog, namespace: blog}, spec: {
  entryPoints: [web, websecure], routes: [
  {kind: Rule, match: 'Host(`Blog.Example.COM`) || Host(`www.example.com`) && PathPrefix(`/blog`)',
    services: [{name: web, port: http}]},
  {kind: Rule, match: 'Host(`shop.example.com`) && PathPrefix(`/news`)', services: [{name: web, port: 80}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && PathPrefix(`/other-middleware`)',
    middlewares: [{name: headers, namespace: shop}], services: [{name: web, port: 80}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && PathPrefix(`/other-service`)',
    services: [{name: api, namespace: shop, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: logic, namespace: shop}, spec: {routes: [
  {kind: Rule, match: 'Host(`not.example.com`) && !PathPrefix(`/private`)', services: [{name: web, port: 80}]},
  {kind: Rule, match: 'Host(`not.example.com`) && !(Path(`/private/a`) || !PathPrefix(`/private/`))',
    services: [{name: admin, port: http}]},
  {kind: Rule, match: '(Host(`a.example.com`) || Host(`b.example.com.`)) && Path(`/`)',
    services: [{name: headless, port: 8080}]},
  {kind: Rule, match: 'host(`a.example.com`) && pathprefix(`/lower`)', services: [{name: api, port: 80}]},
  {kind: Rule, match: 'Host(`*.wild.example.com`)', services: [{name: static, port: 80}]},
  {kind: Rule, match: 'Host(`rank.example.com`)', priority: 100, services: [{name: web, port: 80}]},
  {kind: Rule, match: 'Host(`rank.example.com`) && PathPrefix(`/long`)', services: [{name: api, port: 80}]},
  {kind: Rule, match: 'Host(`rank.example.com`) && PathPrefix(`/top`)',
    priority: 101, services: [{name: admin, port: http}]},
  {kind: Rule, match: 'PathPrefix(`/.well-known/`)', services: [{name: static, port: 80}]},
  {kind: Rule, match: 'Path(`/healthz`)', services: [{name: api, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: plain, namespace: shop}, spec: {
  entryPoints: [web], routes: [
  {kind: Rule, match: 'Host(`plain.example.com`) || Host(`both.example.com`)', services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: secure, namespace: shop}, spec: {
  entryPoints: [websecure], tls: {secretName: gone}, routes: [
  {kind: Rule, match: 'Host(`secure.example.com`) || Host(`both.example.com`)',
    services: [{name: admin, port: http}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: implicit-tls, namespace: shop}, spec: {
  entryPoints: [websecure, gone], routes: [
  {kind: Rule, match: 'Host(`implicit.example.com`)', services: [{name: api, port: 80}]},
  {kind: Rule, match: 'Host(`traefik.example.com`) && PathPrefix(`/api`)',
    services: [{name: api@internal, kind: TraefikService}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: tls-anywhere, namespace: shop}, spec: {
  tls: {}, routes: [
  {kind: Rule, match: 'Host(`tls.example.com`)', services: [{name: static, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: tls-on-web, namespace: shop}, spec: {
  entryPoints: [web], tls: {}, routes: [
  {kind: Rule, match: 'Host(`tls-on-web.example.com`)', services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: nowhere, namespace: shop}, spec: {
  entryPoints: [https], routes: [
  {kind: Rule, match: 'Host(`nowhere.example.com`)', services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: balanced, namespace: shop}, spec: {routes: [
  {kind: Rule, match: 'Host(`lb.example.com`) && PathPrefix(`/two`)',
    services: [{name: web, port: 80}, {name: api, port: 80}]},
  {kind: Rule, match: 'Host(`lb.example.com`) && PathPrefix(`/zero`)',
    services: [{name: web, port: 80}, {name: api, port: 80, weight: 0}]},
  {kind: Rule, match: 'Host(`lb.example.com`) && PathPrefix(`/split`)',
    services: [{name: split, kind: TraefikService}]},
  {kind: Rule, match: 'Host(`lb.example.com`) && PathPrefix(`/mirror`)',
    services: [{name: mirror, kind: TraefikService}]},
  {kind: Rule, match: 'Host(`lb.example.com`) && PathPrefix(`/qualified`)',
    services: [{name: shop-mirror@kubernetescrd, kind: TraefikService}]}]}}
---
# The first route receives the requests of every route that Traefik drops.
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: broken, namespace: shop}, spec: {routes: [
  {kind: Rule, match: 'Host(`broken.example.com`)', priority: -1, services: [{name: fallback, port: 80}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && PathPrefix(`/service`) || Host(`lost.example.com`)',
    services: [{name: gone, port: 80}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && PathPrefix(`/one-of-two`)',
    services: [{name: web, port: 80}, {name: gone, port: 80}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && PathPrefix(`/port`)', services: [{name: web, port: 81}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && PathPrefix(`/pod-port`)', services: [{name: web, port: 8080}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && PathPrefix(`/pod-name`)', services: [{name: api, port: http}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && PathPrefix(`/middleware`)',
    middlewares: [{name: gone}], services: [{name: web, port: 80}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && PathPrefix(`/chain`)',
    middlewares: [{name: bad-chain}], services: [{name: web, port: 80}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && PathPrefix(`/qualified`)',
    middlewares: [{name: shop-headers@kubernetescrd}], services: [{name: web, port: 80}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && PathPrefix(`/traefikservice`)',
    services: [{name: gone, kind: TraefikService}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && PathPrefix(`/mirror`)',
    services: [{name: bad-mirror, kind: TraefikService}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && PathPrefix(`/external`)',
    services: [{name: external, port: 80}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && PathPrefix(`/idle`)', services: [{name: idle, port: 80}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && PathPrefix(`/syntax`', services: [{name: web, port: 80}]},
  {kind: Rule, match: 'Host(`broken.example.com`) && (Path(`/slash`) || PathPrefix(`slash`))',
    services: [{name: web, port: 80}]},
  {kind: Rule, match: 'Host(`v2a.example.com`, `v2b.example.com`)', services: [{name: web, port: 80}]},
  {kind: Rule, match: 'Host(`v2c.example.com`, `v2d.example.com`)', syntax: v2, services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: mixed, namespace: shop}, spec: {routes: [
  {kind: Rule, match: 'Host(`mixed.example.com`) && PathPrefix(`/top`)',
    priority: 500, services: [{name: admin, port: http}]},
  {kind: Rule, match: 'Host(`mixed.example.com`) && PathRegexp(`\.(css|js)$`)',
    priority: 400, services: [{name: static, port: 80}]},
  {kind: Rule, match: 'Host(`mixed.example.com`) && PathPrefix(`/post`) && Method(`POST`)',
    services: [{name: api, port: 80}]},
  {kind: Rule, match: 'Host(`mixed.example.com`) && PathPrefix(`/beta`) && Header(`X-Beta`, `1`)',
    services: [{name: api, port: 80}]},
  {kind: Rule, match: 'Host(`mixed.example.com`) && Query(`debug`, `1`)', services: [{name: api, port: 80}]},
  {kind: Rule, match: 'Host(`mixed.example.com`) && PathPrefix(`/office`) && ClientIP(`192.0.2.0/24`)',
    services: [{name: api, port: 80}]},
  {kind: Rule, match: 'Host(`mixed.example.com`)', services: [{name: web, port: 80}]},
  {kind: Rule, match: 'Host(`mixed.example.com`) && Method(`GET`)',
    priority: 5, services: [{name: fallback, port: 80}]},
  {kind: Rule, match: 'HostRegexp(`^pr-[0-9]+\.example\.com$`) && PathPrefix(`/app`)',
    priority: 2, services: [{name: headless, port: 8080}]}]}}
