# In the namespace shop, an Ingress has a working backend and one with a wrong targetPort. In blog, an HTTPRoute has a
# backend without pods.
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: blog}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {namespace: shop, name: storefront}, spec: {
  selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {
    terminationGracePeriodSeconds: 0, nodeName: node1,
    containers: [{name: main, image: busybox, imagePullPolicy: Never, command: [httpd, -f, -p, "8080"]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {namespace: shop, name: catalogservice},
 spec: {selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {namespace: shop, name: cart},
 spec: {selector: {app: web}, ports: [{port: 80, targetPort: 9090}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {namespace: shop, name: site},
 spec: {ingressClassName: minato, rules: [{host: shop.test, http: {paths: [
  {path: /, pathType: Prefix, backend: {service: {name: catalogservice, port: {name: http}}}},
  {path: /cart, pathType: Prefix, backend: {service: {name: cart, port: {number: 80}}}}]}}]}}
---
{apiVersion: v1, kind: Service, metadata: {namespace: blog, name: posts},
 spec: {selector: {app: none}, ports: [{port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {namespace: blog, name: edge},
 spec: {gatewayClassName: minato, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {namespace: blog, name: posts},
 spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: posts, port: 80}]}]}}
