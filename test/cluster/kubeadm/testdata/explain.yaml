# The pods and Services of TestNetworkPolicies. The test itself listens and connects in the networks of the pods.
# A port name stands for different numbers in different pods. Two pods have all of their names in common or none,
# because the result of kube-router would otherwise depend on the order in which it reads them.
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Namespace, metadata: {name: red, labels: {team: red}}}
- {apiVersion: v1, kind: Namespace, metadata: {name: plain}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: test, namespace: red}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: test, namespace: plain}}
- apiVersion: v1
  kind: Pod
  metadata: {name: a1, namespace: red, labels: {app: a, tier: front}}
  spec:
    nodeName: node1
    serviceAccountName: test
    containers: &first
    - name: pause
      image: minato/pause
      ports: [{name: web, containerPort: 8080}, {name: data, containerPort: 8081, protocol: UDP}]
- apiVersion: v1
  kind: Pod
  metadata: {name: a2, namespace: red, labels: {app: a, tier: back}}
  spec:
    nodeName: node2
    serviceAccountName: test
    containers: &second
    - name: pause
      image: minato/pause
      ports: [{name: web, containerPort: 8081}, {name: data, containerPort: 8080, protocol: UDP}]
- apiVersion: v1
  kind: Pod
  metadata: {name: b1, namespace: red, labels: {app: b}}
  spec: {nodeName: node1, serviceAccountName: test, containers: *second}
- apiVersion: v1
  kind: Pod
  metadata: {name: c2, namespace: red, labels: {app: c, tier: front}}
  spec: {nodeName: node2, serviceAccountName: test, containers: &undeclared [{name: pause, image: minato/pause}]}
- apiVersion: v1
  kind: Pod
  metadata: {name: b1, namespace: plain, labels: {app: b, tier: back}}
  spec: {nodeName: node1, serviceAccountName: test, containers: *first}
- apiVersion: v1
  kind: Pod
  metadata: {name: b2, namespace: plain, labels: {app: b, tier: front}}
  spec: {nodeName: node2, serviceAccountName: test, containers: *first}
- apiVersion: v1
  kind: Pod
  metadata: {name: a2, namespace: plain, labels: {app: a}}
  spec: {nodeName: node2, serviceAccountName: test, containers: *first}
- apiVersion: v1
  kind: Pod
  metadata: {name: host2, namespace: plain, labels: {app: c, tier: back}}
  spec:
    nodeName: node2
    serviceAccountName: test
    containers: *undeclared
    hostNetwork: true
    dnsPolicy: ClusterFirstWithHostNet
- apiVersion: v1
  kind: Service
  metadata: {name: a, namespace: red}
  spec:
    type: NodePort
    selector: {app: a}
    ports: &named [{name: tcp, port: 80, targetPort: web}, {name: udp, port: 80, targetPort: data, protocol: UDP}]
- apiVersion: v1
  kind: Service
  metadata: {name: b, namespace: red}
  spec: {type: NodePort, externalTrafficPolicy: Local, selector: {app: b}, ports: *named}
- apiVersion: v1
  kind: Service
  metadata: {name: c, namespace: red}
  spec:
    type: NodePort
    selector: {app: c}
    ports: &numbered [{name: tcp, port: 80, targetPort: 8080}, {name: udp, port: 80, targetPort: 8081, protocol: UDP}]
- apiVersion: v1
  kind: Service
  metadata: {name: b, namespace: plain}
  spec: {type: NodePort, externalTrafficPolicy: Local, selector: {app: b}, ports: *numbered}
- apiVersion: v1
  kind: Service
  metadata: {name: host, namespace: plain}
  spec: {selector: {app: c}, ports: *numbered}
