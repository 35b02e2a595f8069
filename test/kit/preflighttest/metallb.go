package preflighttest

// MetalLBManifests describes a MetalLB installation in native BGP mode, with one peer and one Service that has an
// address. Tests replace parts of the text.
const MetalLBManifests = `
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {namespace: metallb-system, name: speaker}
spec:
  selector: {matchLabels: {component: speaker}}
  updateStrategy: {type: RollingUpdate}
  template:
    metadata: {labels: {app: metallb, component: speaker}}
    spec:
      containers: [{name: speaker, env: [{name: METALLB_ML_LABELS, value: x}, {name: METALLB_BGP_TYPE, value: native}]}]
status: {currentNumberScheduled: 1, numberReady: 1}
---
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: metallb-system, name: controller}
spec:
  replicas: 1
  selector: {matchLabels: {component: controller}}
  template:
    metadata: {labels: {app: metallb, component: controller}}
    spec: {containers: [{name: controller}]}
---
{apiVersion: v1, kind: Service, metadata: {namespace: metallb-system, name: webhook},
  spec: {selector: {component: controller}}}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: metallb},
  webhooks: [{name: peers, failurePolicy: Fail, clientConfig: {service: {namespace: metallb-system, name: webhook}}}]}
---
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: bgppeers.metallb.io},
  spec: {conversion: {strategy: Webhook, webhook: {clientConfig: {caBundle: abcd}}}}}
---
{apiVersion: metallb.io/v1beta2, kind: BGPPeer, metadata: {namespace: metallb-system, name: router},
  spec: {myASN: 64500, peerASN: 64501, peerAddress: 192.0.2.1}}
---
{apiVersion: metallb.io/v1beta1, kind: IPAddressPool, metadata: {namespace: metallb-system, name: routed},
  spec: {addresses: [198.51.100.0/24]}}
---
{apiVersion: metallb.io/v1beta1, kind: BGPAdvertisement, metadata: {namespace: metallb-system, name: all}, spec: {}}
---
apiVersion: v1
kind: Service
metadata:
  namespace: shop
  name: web
  annotations: {metallb.io/ip-allocated-from-pool: routed}
spec: {type: LoadBalancer, externalTrafficPolicy: Cluster, clusterIP: 10.96.0.80, ports: [{port: 80, protocol: TCP}]}
status: {loadBalancer: {ingress: [{ip: 198.51.100.1}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {namespace: shop, name: web-1, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: "", port: 80, protocol: TCP}]
endpoints: [{addresses: [10.244.0.5], nodeName: n1}]
`

// FRRK8sManifests describes the DaemonSet that holds the BGP sessions in frr-k8s mode, and the FRRConfiguration that a
// speaker generates for it.
const FRRK8sManifests = `
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {namespace: metallb-system, name: frr}
spec:
  selector: {matchLabels: {app.kubernetes.io/component: frr-k8s}}
  updateStrategy: {type: RollingUpdate}
  template:
    metadata: {labels: {app.kubernetes.io/component: frr-k8s}}
    spec: {containers: [{name: frr}]}
---
{apiVersion: frrk8s.metallb.io/v1beta1, kind: FRRConfiguration, metadata: {namespace: metallb-system, name: metallb-n1},
  spec: {nodeSelector: {matchLabels: {kubernetes.io/hostname: n1}}}}
`
