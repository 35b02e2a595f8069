# A cluster as kubeadm makes it, without the fields that no check reads. Tests replace parts of the text.
apiVersion: v1
kind: Node
metadata: {name: n1, labels: {}, annotations: {}}
status:
  conditions: [{type: Ready, status: "True"}]
  nodeInfo: {kubeletVersion: v1.34.3, kernelVersion: 6.1.0-28-amd64, osImage: Debian}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: kubeadm-config, namespace: kube-system}
data:
  ClusterConfiguration: |
    apiVersion: kubeadm.k8s.io/v1beta4
    dns: {}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: kube-proxy, namespace: kube-system}
data:
  config.conf: |
    kind: KubeProxyConfiguration
    clusterCIDR: 10.244.0.0/16
    mode: nftables
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: kube-proxy, namespace: kube-system, labels: {k8s-app: kube-proxy}}
spec:
  template:
    spec:
      hostNetwork: true
      containers: [{name: kube-proxy, command: [kube-proxy, --config=/var/lib/kube-proxy/config.conf]}]
      volumes: [{name: config, configMap: {name: kube-proxy}}]
status: {desiredNumberScheduled: 1, numberReady: 1}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: coredns, namespace: kube-system}
data:
  Corefile: |
    .:53 {
      kubernetes cluster.local in-addr.arpa ip6.arpa {
        pods insecure
      }
      forward . /etc/resolv.conf
      loop
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: coredns, namespace: kube-system, labels: {k8s-app: kube-dns}}
spec:
  replicas: 2
  template:
    metadata: {labels: {k8s-app: kube-dns, vendor: coredns}}
    spec: {containers: [{name: coredns}], volumes: [{name: config, configMap: {name: coredns}}]}
status: {readyReplicas: 2}
---
apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec: {selector: {k8s-app: kube-dns}, ports: [{port: 53, protocol: UDP, targetPort: 53}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: kube-dns-1, namespace: kube-system, labels: {kubernetes.io/service-name: kube-dns}}
endpoints: [{conditions: {ready: true}, targetRef: {name: server-1}}]
---
apiVersion: v1
kind: Pod
metadata: {name: server-1, namespace: kube-system, labels: {a: b}}
spec: {containers: [{image: coredns}]}
