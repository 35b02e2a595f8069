# Written by `make manifests` from the chart.
# Work for the whole cluster, which one agent does at a time.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: minato-leader
rules:
- apiGroups: [""]
  resources: [services] # an Event refers to the Service as it is now
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: minato-leader
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: minato-leader}
subjects: [{kind: ServiceAccount, name: minato-agent, namespace: kube-system}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: minato-leader
  namespace: kube-system
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases] # the Lease "minato" names the agent that does the work
  resourceNames: [minato]
  verbs: [get, create, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: minato-leader
  namespace: kube-system
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: minato-leader}
subjects: [{kind: ServiceAccount, name: minato-agent, namespace: kube-system}]
