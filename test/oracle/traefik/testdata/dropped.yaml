# Adds to cluster.yaml. The IngressRoute case-NAME has the host NAME.test.
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: shared, namespace: blog}, spec: {
  headers: {customRequestHeaders: {A: b}}}}
---
{apiVersion: traefik.containo.us/v1alpha1, kind: Middleware, metadata: {name: old, namespace: shop}, spec: {
  headers: {customRequestHeaders: {A: b}}}}
---
{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: far-chain, namespace: shop}, spec: {
  chain: {middlewares: [{name: shared, namespace: blog}]}}}
---
{apiVersion: traefik.containo.us/v1alpha1, kind: TraefikService, metadata: {name: old-split, namespace: shop}, spec: {
  weighted: {services: [{name: web, port: 80}]}}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-plain, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`plain.test`)',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-own-namespace, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`own-namespace.test`)',
    services: [{name: web, namespace: shop, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-other-service, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`other-service.test`)',
    services: [{name: web, namespace: blog, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-middleware, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`middleware.test`)',
    middlewares: [{name: headers}], services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-other-middleware, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`other-middleware.test`)',
    middlewares: [{name: shared, namespace: blog}], services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-other-in-chain, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`other-in-chain.test`)',
    middlewares: [{name: far-chain}], services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-qualified, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`qualified.test`)',
    middlewares: [{name: shop-headers@kubernetescrd}], services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-old-middleware, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`old-middleware.test`)',
    middlewares: [{name: old}], services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.containo.us/v1alpha1, kind: IngressRoute, metadata: {name: case-old-route, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`old-route.test`)',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-old-split, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`old-split.test`)',
    services: [{name: old-split, kind: TraefikService}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-no-middleware, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`no-middleware.test`)',
    middlewares: [{name: gone}], services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-no-service, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`no-service.test`)',
    services: [{name: gone, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-no-port, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`no-port.test`)',
    services: [{name: web, port: 81}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-external-name, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`external-name.test`)',
    services: [{name: external, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-entry-point, namespace: shop}, spec: {
  entryPoints: [web], routes: [{kind: Rule, match: 'Host(`entry-point.test`)',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-misspelled-entry-point, namespace: shop}, spec: {
  entryPoints: [wbe], routes: [{kind: Rule, match: 'Host(`misspelled-entry-point.test`)',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-unknown-entry-point, namespace: shop}, spec: {
  entryPoints: [http], routes: [{kind: Rule, match: 'Host(`unknown-entry-point.test`)',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-one-entry-point-of-two, namespace: shop}, spec: {
  entryPoints: [web, http], routes: [{kind: Rule, match: 'Host(`one-entry-point-of-two.test`)',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-two-paths, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`two-paths.test`) && PathPrefix(`/`, `/b`)',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-two-methods, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`two-methods.test`) && Method(`GET`, `PUT`)',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-two-paths-v2, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`two-paths-v2.test`) && PathPrefix(`/`, `/b`)',
    syntax: v2, services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-headers, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`headers.test`) || Headers(`A`, `b`)',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-header, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`header.test`) || Header(`A`, `b`)',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-host-header, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`host-header.test`) || HostHeader(`b.test`)',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-host-sni, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`host-sni.test`) || HostSNI(`b.test`)',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-regexp, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`regexp.test`) && PathRegexp(`^/`)',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-bad-regexp, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`bad-regexp.test`) || PathRegexp(`(`)',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-bad-rule, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`bad-rule.test`) &&',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-other-class, namespace: shop}, spec: {
  ingressClassName: inner, routes: [{kind: Rule, match: 'Host(`other-class.test`)',
    services: [{name: web, port: 80}]}]}}
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: case-no-transport, namespace: shop}, spec: {
  routes: [{kind: Rule, match: 'Host(`no-transport.test`)',
    services: [{name: web, port: 80, serversTransport: gone}]}]}}
