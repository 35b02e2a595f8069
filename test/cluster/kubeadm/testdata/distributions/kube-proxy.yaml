# kube-proxy as Talos 1.13 installs it: with flags, and without a ConfigMap.
{apiVersion: v1, kind: ServiceAccount, metadata: {name: kube-proxy, namespace: kube-system}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: kube-proxy}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:node-proxier"}
subjects: [{kind: ServiceAccount, name: kube-proxy, namespace: kube-system}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: kube-proxy, namespace: kube-system, labels: {k8s-app: kube-proxy}}
spec:
  selector: {matchLabels: {k8s-app: kube-proxy}}
  template:
    metadata: {labels: {k8s-app: kube-proxy}, annotations: {release: "RELEASE"}}
    spec:
      serviceAccountName: kube-proxy
      hostNetwork: true
      containers:
      - name: kube-proxy
        image: IMAGE
        command: [/usr/local/bin/kube-proxy, --proxy-mode=nftables, --cluster-cidr=10.244.0.0/16,
          --conntrack-max-per-core=0, --oom-score-adj=0]
        env: [{name: KUBERNETES_SERVICE_HOST, value: 172.30.0.11}, {name: KUBERNETES_SERVICE_PORT, value: "6443"}]
        securityContext: {privileged: true}
