# All requests to the HTTP proxies go to testdata/web.yaml.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
spec:
  ingressClassName: minato
  defaultBackend:
    service: {name: web, port: {number: 80}}
