# A kubeadm cluster with an autoscaler for CoreDNS, after minato was installed. Tests replace parts of the text.
{apiVersion: v1, kind: Node, metadata: {name: n1, labels: {os: linux, node-role.kubernetes.io/control-plane: ""}},
  status: {conditions: [{type: Ready, status: "True"}]}}
---
{apiVersion: v1, kind: Node, metadata: {name: n2, labels: {os: linux}}, status: {conditions: [{type: Ready, status: "True"}]}}
---
{apiVersion: v1, kind: Node, metadata: {name: n3, labels: {os: linux}}, status: {conditions: [{type: Ready, status: "True"}]}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: kubeadm-config, namespace: kube-system}
data:
  ClusterConfiguration: |
    apiVersion: kubeadm.k8s.io/v1beta4
    dns:
      imageTag: v1.12.1 # ours
    proxy: {}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: coredns, namespace: kube-system}
data:
  Corefile: |
    .:53 {
      health {
        lameduck 5s
      }
      kubernetes cluster.local
    }
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: kube-proxy, namespace: kube-system}
spec:
  selector: {matchLabels: {k8s-app: kube-proxy}}
  updateStrategy: {type: RollingUpdate}
  template:
    metadata: {labels: {k8s-app: kube-proxy}}
    spec:
      hostNetwork: true
      nodeSelector: {os: linux}
      containers: [{name: kube-proxy}]
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions: [{key: zone, operator: In, values: [a]}]
            - matchExpressions: [{key: zone, operator: NotIn, values: [a]}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: coredns, namespace: kube-system}
spec:
  replicas: 3
  selector: {matchLabels: {k8s-app: kube-dns}}
  template:
    metadata: {labels: {k8s-app: kube-dns}}
    spec: {containers: [{name: coredns}], volumes: [{name: config, configMap: {name: coredns}}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: autoscaler, namespace: kube-system}
spec:
  replicas: 1
  selector: {matchLabels: {k8s-app: autoscaler}}
  template:
    metadata: {labels: {k8s-app: autoscaler}}
    spec: {containers: [{name: autoscaler, command: [/autoscaler, --namespace=kube-system, --target=Deployment/coredns]}]}
---
apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec: {ports: [{port: 53, protocol: UDP, targetPort: 53}], selector: {k8s-app: kube-dns}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: minato-agent, namespace: kube-system}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: minato-agent}}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1}}
  template:
    metadata: {labels: {app.kubernetes.io/name: minato-agent}}
    spec: {containers: [{name: agent, image: "minato-agent:1"}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: minato-dns, namespace: kube-system}
spec:
  replicas: 2
  selector: {matchLabels: {app.kubernetes.io/name: minato-dns}}
  template:
    metadata: {labels: {app.kubernetes.io/name: minato-dns}}
    spec: {containers: [{name: dns, image: "minato-agent:1"}]}
# more
