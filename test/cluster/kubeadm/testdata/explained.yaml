{apiVersion: v1, kind: Pod, metadata: {name: client}, spec: {nodeName: node1, terminationGracePeriodSeconds: 0,
  hostAliases: [{ip: 10.96.0.80, hostnames: [legacy.example]}],
  containers: [{name: main, image: busybox, command: [sleep, "86400"]}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, spec: {nodeName: node2,
  containers: [{name: main, image: busybox, command: [httpd, -f, -p, "8080"]}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: host, labels: {app: host}}, spec: {nodeName: node2, hostNetwork: true,
  containers: [{name: main, image: busybox, command: [httpd, -f, -p, "9100"]}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {type: LoadBalancer, externalTrafficPolicy: Local,
  clusterIP: 10.96.0.80, selector: {app: web}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: host}, spec: {clusterIP: None, selector: {app: host}, ports: [{port: 9100}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: typo}, spec: {selector: {app: wbe}, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: viewer}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: viewer},
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}, subjects: [{kind: ServiceAccount, name: viewer}]}
