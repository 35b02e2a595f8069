# Written by `make manifests` from the chart.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: minato-ingress
rules:
- apiGroups: [networking.k8s.io]
  resources: [ingresses, ingressclasses] # which hosts and paths lead to which Service, and which of them are minato's
  verbs: [list, watch]
- apiGroups: [networking.k8s.io]
  resources: [ingresses/status] # holds the address at which an Ingress is served
  verbs: [patch]
- apiGroups: [""]
  resources: [secrets] # TLS certificates, and those that Ingresses and routes name; a right cannot be limited to them
  verbs: [list, watch]
- apiGroups: [""]
  resources: [configmaps] # those that Ingresses and routes name, and those of a replaced ingress-nginx
  verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: minato-ingress
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: minato-ingress}
subjects: [{kind: ServiceAccount, name: minato-agent, namespace: kube-system}]
---
# It serves Ingresses with this ingressClassName. For those without a class too, annotate it with
# ingressclass.kubernetes.io/is-default-class=true.
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  name: "minato"
spec:
  controller: minato.io/ingress
---
# It gives the HTTP proxies an address of their own: the last one of a pool, as people request the first ones by hand.
apiVersion: v1
kind: Service
metadata:
  name: minato-ingress
  namespace: kube-system
  annotations: {"minato.io/excluded-nodes-as-last-resort":"true","minato.io/prefer-last-address":"true"}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local # the proxies see the clients' own addresses
  ipFamilyPolicy: PreferDualStack
  selector: {"app.kubernetes.io/name":"minato-agent"}
  ports: # the proxies have these targets even where another program has port 80 or 443 of the node
  - {name: http, port: 80, targetPort: 10080}
  - {name: https, port: 443, targetPort: 10443}
