# The usual mistakes. No pod declares a port, so only its sockets show where it listens.
{apiVersion: v1, kind: Pod, metadata: {name: client}, spec: {nodeName: node1, terminationGracePeriodSeconds: 0,
  hostAliases: [{ip: 10.96.0.80, hostnames: [legacy.example]}],
  containers: [{name: main, image: busybox, imagePullPolicy: Never, command: [httpd, -f, -p, "127.0.0.1:3000"]}]}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: web}, spec: {serviceName: other, selector: {matchLabels: {web: a}},
  template: {metadata: {labels: {web: a, half: a}}, spec: {nodeName: node2, terminationGracePeriodSeconds: 0,
    containers: [{name: main, image: busybox, imagePullPolicy: Never, command: [httpd, -f, -p, "8080"]}]}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: local, labels: {local: a, half: a}}, spec: {terminationGracePeriodSeconds: 0,
  containers: [{name: main, image: busybox, imagePullPolicy: Never, command: [httpd, -f, -p, "127.0.0.1:8080"]}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web},
  spec: {clusterIP: 10.96.0.80, selector: {web: a}, externalIPs: [172.30.0.99], ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: headless}, spec: {clusterIP: None, selector: {web: a}}}
---
{apiVersion: v1, kind: Service, metadata: {name: wrong}, spec: {selector: {web: a}, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: local}, spec: {selector: {local: a}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: half}, spec: {selector: {half: a}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: alias},
  spec: {type: ExternalName, externalName: headless.default.svc.cluster.local, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: far},
  spec: {type: LoadBalancer, loadBalancerIP: 192.168.3.100, selector: {web: a}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: misplaced},
  spec: {type: LoadBalancer, loadBalancerIP: 172.30.0.210, selector: {web: a}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: near},
  spec: {type: LoadBalancer, loadBalancerIP: 172.30.0.220, selector: {web: a}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: metallb.io/v1beta1, kind: IPAddressPool, metadata: {namespace: metallb-system, name: usual},
  spec: {addresses: [192.168.3.100-192.168.3.200, 172.30.0.220/32]}}
---
{apiVersion: metallb.io/v1beta1, kind: IPAddressPool, metadata: {namespace: metallb-system, name: wireless},
  spec: {addresses: [172.30.0.210/32]}}
---
{apiVersion: metallb.io/v1beta1, kind: L2Advertisement, metadata: {namespace: metallb-system, name: usual},
  spec: {ipAddressPools: [usual]}}
---
{apiVersion: metallb.io/v1beta1, kind: L2Advertisement, metadata: {namespace: metallb-system, name: wireless},
  spec: {ipAddressPools: [wireless], interfaces: [wlan9]}}
---
apiVersion: v1
kind: ConfigMap
metadata: {namespace: kube-system, name: coredns-custom}
data: {shop.override: rewrite name shop.example.org web.default.svc.cluster.local}
