# testdata/web.yaml behind an Ingress and a Gateway, both with HTTP/3.
{apiVersion: v1, kind: ConfigMap, metadata: {name: p}, data: {use-http3: "true"}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: site}, spec: {ingressClassName: minato,
 tls: [{hosts: [ingress.test], secretName: site}], rules: [{host: ingress.test, http: {paths: [
  {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: site}, spec: {gatewayClassName: minato,
 infrastructure: {parametersRef: {group: "", kind: ConfigMap, name: p}},
 listeners: [{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: site}]}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: site},
 spec: {parentRefs: [{name: site}], rules: [{backendRefs: [{name: web, port: 80}]}]}}
