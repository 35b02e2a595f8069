package preflighttest

// TakeOverManifests describes an ingress-nginx installation with one tcp-services port, and the minato workload that
// takes over its class. Tests replace parts of the text.
const TakeOverManifests = `
---
{apiVersion: v1, kind: Namespace, metadata: {name: edge}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {namespace: edge, name: controller}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: nginx},
  spec: {controller: k8s.io/ingress-nginx}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: edge, name: controller, labels: {team: edge}}
spec:
  replicas: 2
  selector: {matchLabels: {app: nginx}}
  template:
    metadata: {labels: {app: nginx}}
    spec:
      hostNetwork: false
      containers:
      - args: [/nginx-ingress-controller, --configmap=$(POD_NAMESPACE)/controller, --validating-webhook=:8443,
          --tcp-services-configmap=edge/missing, --publish-service=$(POD_NAMESPACE)/controller]
        ports: [{name: http, containerPort: 80}, {name: https, containerPort: 443}, {name: 22-tcp, containerPort: 22},
          {name: webhook, containerPort: 8443}]
status: {readyReplicas: 2}
---
apiVersion: v1
kind: Service
metadata: {namespace: edge, name: controller, annotations: {}}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  loadBalancerSourceRanges: [192.0.2.0/24]
  selector: {app: nginx}
  ports: [{name: web, port: 80, targetPort: http}, {name: tls, port: 443}, {name: ssh, port: 2222, targetPort: 22-tcp}]
status: {loadBalancer: {ingress: [{ip: 198.51.100.1}]}}
---
{apiVersion: v1, kind: Service, metadata: {namespace: edge, name: controller-admission},
  spec: {selector: {app: nginx}, ports: [{port: 443, targetPort: webhook}]}}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: admission},
  webhooks: [{name: nginx, failurePolicy: Fail, clientConfig: {service: {namespace: edge, name: controller-admission}}},
    {name: other, failurePolicy: Fail, clientConfig: {service: {namespace: policy, name: controller-admission}}}]}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {namespace: shop, name: web, annotations: {a: b}},
  spec: {ingressClassName: nginx, rules: [{host: shop.test, http: {paths: [{path: '/api(/|$)', pathType: Prefix,
    backend: {service: {name: web, port: {number: 80}}}}]}}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: minato-system, name: minato-ingress-nginx}
spec:
  selector: {matchLabels: {minato.io/class: nginx}}
  template:
    metadata: {labels: {app.kubernetes.io/name: minato-ingress, minato.io/class: nginx}}
    spec:
      serviceAccountName: minato-ingress-nginx
      volumes: [{configMap: {name: minato-ingress-nginx}}]
      containers:
      - args: [--config=/etc/agent.yaml]
        ports: [{name: http, containerPort: 10080}, {name: https, containerPort: 10443},
          {name: tcp-22, containerPort: 22}]
---
{apiVersion: v1, kind: ConfigMap, metadata: {namespace: minato-system, name: minato-ingress-nginx},
  data: {agent.yaml: '{take-over-class: nginx, take-over-configmap: edge/controller, take-over-flag: []}'}}
---
{apiVersion: v1, kind: Service, metadata: {namespace: minato-system, name: minato-ingress-nginx},
  spec: {type: ClusterIP, selector: {minato.io/class: nginx}}}
`
