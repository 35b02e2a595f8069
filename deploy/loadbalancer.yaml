# Written by `make manifests` from the chart.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: minato-loadbalancer
rules:
- apiGroups: [""]
  resources: [services/status] # holds the addresses that a load balancer has got
  verbs: [patch]
- apiGroups: [metallb.io]
  # Those in other namespaces get an Event.
  resources: [ipaddresspools, l2advertisements, bgpadvertisements, bgppeers, bfdprofiles, communities]
  verbs: [list, watch]
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions] # tells when these kinds are installed
  resourceNames: [ipaddresspools.metallb.io, l2advertisements.metallb.io, bgpadvertisements.metallb.io,
    bgppeers.metallb.io, bfdprofiles.metallb.io, communities.metallb.io]
  verbs: [watch]
- apiGroups: [""]
  resources: [pods] # while MetalLB runs in the namespace of the pools, it keeps its Services
  verbs: [list, watch]
- apiGroups: [""]
  resources: [configmaps] # MetalLB's old format of the pools
  resourceNames: [config]
  verbs: [get, list, watch]
- apiGroups: [metallb.io]
  resources: [ipaddresspools/status] # shows how many addresses are in use
  verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: minato-loadbalancer
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: minato-loadbalancer}
subjects: [{kind: ServiceAccount, name: minato-agent, namespace: kube-system}]
---
# With it, the agents reset their BGP sessions one after the other when a BGPPeer has changed.
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata:
  name: minato-bgp
  namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: minato-bgp
  namespace: kube-system
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [minato-bgp]
  verbs: [get, create, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: minato-bgp
  namespace: kube-system
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: minato-bgp}
subjects: [{kind: ServiceAccount, name: minato-agent, namespace: kube-system}]
---
# These rights are only for the namespace of the pools. If it has no RoleBinding of this name, run:
#   kubectl -n metallb-system create rolebinding minato-pool-namespace --clusterrole=minato-pool-namespace \
#     --serviceaccount=kube-system:minato-agent
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: minato-pool-namespace
rules:
- apiGroups: [""]
  resources: [secrets] # the passwords of BGPPeers
  verbs: [list, watch]
- apiGroups: [metallb.io]
  # They show which nodes announce a Service.
  resources: [servicebgpstatuses, servicebgpstatuses/status, servicel2statuses, servicel2statuses/status]
  verbs: [get, list, watch, create, update, patch, delete]
