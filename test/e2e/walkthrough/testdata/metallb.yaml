# Objects of the kinds and API versions that MetalLB 0.7 was installed by. Its workloads are of apps/v1beta2, which
# Kubernetes has no longer.
apiVersion: v1
kind: Namespace
metadata:
  name: metallb-system
  labels: {app: metallb}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  namespace: metallb-system
  name: controller
  labels: {app: metallb}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: metallb-system:controller
  labels: {app: metallb}
rules:
  - apiGroups: [""]
    resources: [services]
    verbs: [get, list, watch, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  namespace: metallb-system
  name: config-watcher
  labels: {app: metallb}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  namespace: metallb-system
  name: config-watcher
  labels: {app: metallb}
subjects:
  - {kind: ServiceAccount, name: controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: config-watcher}
---
apiVersion: apps/v1beta2
kind: DaemonSet
metadata:
  namespace: metallb-system
  name: speaker
  labels: {app: metallb, component: speaker}
spec:
  selector:
    matchLabels: {app: metallb, component: speaker}
  template:
    metadata:
      labels: {app: metallb, component: speaker}
    spec:
      hostNetwork: true
      containers:
        - {name: speaker, image: "metallb/speaker:v0.7.3"}
---
apiVersion: apps/v1beta2
kind: Deployment
metadata:
  namespace: metallb-system
  name: controller
  labels: {app: metallb, component: controller}
spec:
  selector:
    matchLabels: {app: metallb, component: controller}
  template:
    metadata:
      labels: {app: metallb, component: controller}
    spec:
      serviceAccountName: controller
      containers:
        - {name: controller, image: "metallb/controller:v0.7.3"}
