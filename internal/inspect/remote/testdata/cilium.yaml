# Expectations read from the connectivity tests of Cilium v1.20.0-pre.4 (commit 2efb257c8533), its docs and its code.
# Cilium did not run. The policies are our own, with a rule for DNS added where a test calls a pod by its address.

- name: one empty ingress rule shuts out every pod
  source: all-ingress-deny
  policies: &no-ingress |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: closed, namespace: shop}
    spec: {endpointSelector: {}, ingress: [{}]}
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: a policy for ingress leaves egress and its replies alone
  source: all-ingress-deny
  policies: *no-ingress
  from: deploy/client
  to: 203.0.113.9:443
  cilium: allowed
  decidable: true

- name: one empty ingress rule shuts out callers from outside
  source: all-ingress-deny-from-outside
  policies: *no-ingress
  from: lan
  to: 192.0.2.80:80
  cilium: denied
  decidable: true

- name: one empty egress rule lets nothing out
  source: all-egress-deny
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: closed, namespace: shop}
    spec: {endpointSelector: {}, egress: [{}]}
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: an empty list of ingress rules does not isolate ingress
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: empty-list, namespace: shop}
    spec: {endpointSelector: {matchLabels: {app: echo}}, ingress: [], egress: [{}]}
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: an empty list of peers matches nobody, even on a port that the rule lists
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: nobody, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {app: echo}}
      ingress:
      - fromEndpoints: []
        toPorts: [{ports: [{port: "8080", protocol: TCP}]}]
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: an empty peer selector matches the pods of the policy's namespace
  source: docs
  policies: &neighbours |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: neighbours, namespace: shop}
    spec: {endpointSelector: {}, ingress: [{fromEndpoints: [{}]}]}
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: an empty peer selector matches no pod of another namespace
  source: code
  policies: *neighbours
  from: deploy/other/visitor
  to: echo.shop:8080
  cilium: denied
  decidable: true

- name: a rule with only ports admits pods of any namespace
  source: code
  policies: &only-ports |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: only-ports, namespace: shop}
    spec: {endpointSelector: {}, ingress: [{toPorts: [{ports: [{port: "8080"}]}]}]}
  from: deploy/other/visitor
  to: echo.shop:8080
  cilium: allowed
  decidable: true

- name: a rule with only ports admits callers from outside
  source: code
  policies: *only-ports
  from: lan
  to: 192.0.2.80:80
  cilium: allowed
  decidable: true

- name: a rule for ICMP opens no TCP port to its peers
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: ping, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {app: echo}}
      ingress:
      - {fromEndpoints: [{}], icmps: [{fields: [{type: 8}]}]}
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: the entities of the cluster, allowed both ways, let a pod call a Service
  source: allow-all-except-world
  policies: &inside |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: inside, namespace: shop}
    spec:
      endpointSelector: {}
      ingress: [{fromEntities: [cluster, host, remote-node]}]
      egress: [{toEntities: [cluster, host, remote-node]}]
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: a pod with the label that an ingress rule asks for gets in
  source: echo-ingress
  policies: &second |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: second, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: echo}}
      ingress:
      - fromEndpoints:
        - matchLabels: {other: client}
          matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: Exists}]
  from: deploy/client2
  to: echo:8080
  cilium: allowed
  decidable: true

- name: a pod without the label that an ingress rule asks for stays out
  source: echo-ingress
  policies: *second
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: a rule for pods admits no caller from outside
  source: echo-ingress-from-outside
  policies: *second
  from: 203.0.113.9
  to: 192.0.2.80:80
  cilium: denied
  decidable: true

- name: an egress rule lets out what has its namespace, labels and port
  source: client-egress
  policies: &to-echo |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: to-echo, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: shop, kind: echo}}]
        toPorts: [{ports: [{port: "8080", protocol: TCP}]}]
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: a rule for the pod's port holds whichever port the Service has
  source: code
  policies: *to-echo
  from: deploy/client
  to: echo-80:80
  cilium: allowed
  decidable: true

- name: a rule for the Service's port does not open the pod's port
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: service-port, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toEndpoints: [{matchLabels: {kind: echo}}]
        toPorts: [{ports: [{port: "80", protocol: TCP}]}]
  from: deploy/client
  to: echo-80:80
  cilium: denied
  decidable: true

- name: a rule for DNS that names no namespace misses kube-dns
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: wrong-dns, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {k8s-app: kube-dns}}, {matchLabels: {kind: echo}}]
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: a pod that an expression selects gets what the policy allows
  source: client-egress-expression
  policies: &expression |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: expression, namespace: shop}
    spec:
      endpointSelector: {matchExpressions: [{key: other, operator: Exists}]}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toEndpoints: [{matchLabels: {kind: echo}}]
        toPorts: [{ports: [{port: "8080", protocol: TCP}]}]
  from: deploy/client2
  to: echo:8080
  cilium: allowed
  decidable: true

- name: a pod that an expression does not select is not isolated
  source: code
  policies: *expression
  from: deploy/client
  to: 203.0.113.9:443
  cilium: allowed
  decidable: true

- name: a range opens the ports within it
  source: client-egress-expression-port-range
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: range, namespace: shop}
    spec:
      endpointSelector: {matchExpressions: [{key: other, operator: Exists}]}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toEndpoints: [{matchLabels: {kind: echo}}]
        toPorts: [{ports: [{port: "8000", endPort: 8100, protocol: TCP}]}]
  from: deploy/client2
  to: echo:8080
  cilium: allowed
  decidable: true

- name: a peer can be selected by its service account
  source: client-egress-to-echo-service-account
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: to-account, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toEndpoints: [{matchLabels: {io.cilium.k8s.policy.serviceaccount: echo}}]
        toPorts: [{ports: [{port: "8080", protocol: TCP}]}]
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: a peer with another service account is not selected
  source: client-egress-to-echo-service-account
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: to-account, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toEndpoints: [{matchLabels: {io.cilium.k8s.policy.serviceaccount: billing}}]
        toPorts: [{ports: [{port: "8080", protocol: TCP}]}]
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: a policy can select its pods by their service account
  source: client-with-service-account-egress-to-echo
  policies: &of-account |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: of-account, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {io.cilium.k8s.policy.serviceaccount: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toEndpoints: [{matchLabels: {kind: echo}}]
        toPorts: [{ports: [{port: "8080", protocol: TCP}]}]
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: a pod that is selected by its service account is isolated
  source: code
  policies: *of-account
  from: deploy/client
  to: 203.0.113.9:443
  cilium: denied
  decidable: true

- name: the prefixes k8s and any both match the labels of pods
  source: code
  policies: &prefixes |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: prefixes, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {"k8s:app": echo}}
      ingress:
      - fromEndpoints: [{matchLabels: {"any:kind": client, "k8s:app": client}}]
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: a policy whose own selector has a prefix isolates its pods
  source: code
  policies: *prefixes
  from: deploy/client2
  to: echo:8080
  cilium: denied
  decidable: true

- name: a peer selector without a namespace misses a pod with the same labels elsewhere
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: clients, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {app: echo}}
      ingress:
      - fromEndpoints: [{matchLabels: {kind: client}}]
  from: deploy/other/visitor
  to: echo.shop:8080
  cilium: denied
  decidable: true

- name: a peer selector that names a namespace reaches into it
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: guests, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {app: echo}}
      ingress:
      - fromEndpoints: [{matchLabels: {"k8s:io.kubernetes.pod.namespace": other}}]
  from: deploy/other/visitor
  to: echo.shop:8080
  cilium: allowed
  decidable: true

- name: any expression on the namespace lifts the limit to the policy's own
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: everywhere, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {app: echo}}
      ingress:
      - fromEndpoints: [{matchExpressions: [{key: io.kubernetes.pod.namespace, operator: Exists}]}]
  from: deploy/other/visitor
  to: echo.shop:8080
  cilium: allowed
  decidable: true

- name: a label of a namespace selects the pods in it
  source: code
  policies: &team |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: team, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {app: echo}}
      ingress:
      - fromEndpoints: [{matchLabels: {io.cilium.k8s.namespace.labels.team: b}}]
  from: deploy/other/visitor
  to: echo.shop:8080
  cilium: allowed
  decidable: true

- name: a label of a namespace selects no pod of a namespace without it
  source: code
  policies: *team
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: NotIn matches a pod that lacks the label
  source: code
  policies: &not-in |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: not-in, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {app: echo}}
      ingress:
      - fromEndpoints: [{matchExpressions: [{key: other, operator: NotIn, values: [client]}]}]
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: NotIn on a label of pods stays within the policy's namespace
  source: code
  policies: *not-in
  from: deploy/other/visitor
  to: echo.shop:8080
  cilium: denied
  decidable: true

- name: the entity cluster holds the pods
  source: cluster-entity
  policies: &cluster |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: cluster, namespace: shop}
    spec: {endpointSelector: {matchLabels: {kind: client}}, egress: [{toEntities: [cluster]}]}
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: the entity cluster holds no outside address
  source: docs
  policies: *cluster
  from: deploy/client
  to: 203.0.113.9:443
  cilium: denied
  decidable: true

- name: the entity cluster holds the API server
  source: code
  policies: *cluster
  from: deploy/client
  to: kubernetes.default:443
  cilium: allowed
  decidable: true

- name: the entity world opens the listed port of any outside name
  source: to-entities-world
  policies: &world |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: world, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toEntities: [world]
        toPorts: [{ports: [{port: "80", protocol: TCP}]}]
  from: deploy/client
  to: http://www.example.com
  cilium: allowed
  decidable: true

- name: the entity world opens no port but those listed
  source: to-entities-world
  policies: *world
  from: deploy/client
  to: www.example.com:443
  cilium: denied
  decidable: true

- name: a range towards the world opens the ports within it
  source: to-entities-world-port-range
  policies: &world-range |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: world-range, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - {toEntities: [world], toPorts: [{ports: [{port: "70", endPort: 90, protocol: TCP}]}]}
  from: deploy/client
  to: http://www.example.com
  cilium: allowed
  decidable: true

- name: a range towards the world opens no port above it
  source: to-entities-world-port-range
  policies: *world-range
  from: deploy/client
  to: www.example.com:443
  cilium: denied
  decidable: true

- name: the entity world admits callers from outside
  source: docs
  policies: &public |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: public, namespace: shop}
    spec: {endpointSelector: {matchLabels: {app: echo}}, ingress: [{fromEntities: [world]}]}
  from: lan
  to: 192.0.2.80:80
  cilium: allowed
  decidable: true

- name: the entity world holds no pod
  source: docs
  policies: *public
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: the entity all holds the pods of every namespace
  source: docs
  policies: &all |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: open, namespace: shop}
    spec: {endpointSelector: {}, ingress: [{fromEntities: [all]}], egress: [{toEntities: [all]}]}
  from: deploy/other/visitor
  to: echo.shop:8080
  cilium: allowed
  decidable: true

- name: the entity all holds DNS and the world
  source: docs
  policies: *all
  from: deploy/client
  to: www.example.org:443
  cilium: allowed
  decidable: true

- name: the entities of the nodes hold no ordinary pod
  source: docs
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: nodes, namespace: shop}
    spec: {endpointSelector: {}, ingress: [{fromEntities: [host, remote-node]}]}
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: the entity kube-apiserver opens the API server
  source: pod-to-k8s-on-controlplane
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: api, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toEntities: [kube-apiserver]
  from: deploy/client
  to: kubernetes.default:443
  cilium: allowed
  decidable: true

- name: the API server is matched by the port behind its Service
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: api, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toEntities: [kube-apiserver]
        toPorts: [{ports: [{port: "6443", protocol: TCP}]}]
  from: deploy/client
  to: kubernetes.default:443
  cilium: allowed
  decidable: true

- name: the port of the API server's Service does not open the API server
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: api, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toEntities: [kube-apiserver]
        toPorts: [{ports: [{port: "443", protocol: TCP}]}]
  from: deploy/client
  to: kubernetes.default:443
  cilium: denied
  decidable: true

- name: a block of addresses opens the addresses in it
  source: to-cidr-external
  policies: &block |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: block, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toCIDRSet: [{cidr: 203.0.113.0/24, except: [203.0.113.10/32]}]
  from: deploy/client
  to: 203.0.113.9:443
  cilium: allowed
  decidable: true

- name: a block of addresses does not open its exceptions
  source: to-cidr-external
  policies: *block
  from: deploy/client
  to: 203.0.113.10:443
  cilium: denied
  decidable: true

- name: a block of addresses admits an outside caller in it
  source: from-cidr-host-netns
  policies: &office |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: office, namespace: shop}
    spec: {endpointSelector: {matchLabels: {kind: echo}}, ingress: [{fromCIDR: [203.0.113.9/32]}]}
  from: 203.0.113.9
  to: 192.0.2.80:80
  cilium: allowed
  decidable: true

- name: a block of addresses admits no outside caller beyond it
  source: docs
  policies: *office
  from: 198.51.100.7
  to: 192.0.2.80:80
  cilium: denied
  decidable: true

- name: even the block of all addresses holds no pod
  source: docs
  policies: &any-address |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: any-address, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toCIDR: [0.0.0.0/0]
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: a block of addresses misses an API server on a node, and manifests do not say where it runs
  source: docs
  policies: *any-address
  from: deploy/client
  to: kubernetes.default:443
  cilium: denied
  decidable: false

- name: a Service in a rule stands for its pods, by whichever Service they are called
  source: docs
  policies: &service |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: service, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toServices: [{k8sService: {serviceName: echo, namespace: shop}}]
  from: deploy/client
  to: echo-80:80
  cilium: allowed
  decidable: true

- name: a Service in a rule opens nothing but its pods
  source: docs
  policies: *service
  from: deploy/client
  to: 203.0.113.9:8080
  cilium: denied
  decidable: true

- name: a Service can be selected by its labels
  source: docs
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: services, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toServices: [{k8sServiceSelector: {selector: {matchLabels: {kind: echo}}, namespace: shop}}]
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: the ports beside a Service in a rule are those of its pods
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: service, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toServices: [{k8sService: {serviceName: echo-80, namespace: shop}}]
        toPorts: [{ports: [{port: "80", protocol: TCP}]}]
  from: deploy/client
  to: echo-80:80
  cilium: denied
  decidable: true

- name: a rule for DNS alone opens no pod
  source: dns-only
  policies: &lookups |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: lookups, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}], rules: {dns: [{matchPattern: "*"}]}}]
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: a name that may be looked up may not yet be called
  source: dns-only
  policies: *lookups
  from: deploy/client
  to: http://www.example.com
  cilium: denied
  decidable: true

- name: a listed name is open on the listed port when another policy has the DNS rule
  source: to-fqdns
  policies: &site |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: site, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toFQDNs: [{matchName: www.example.com}]
        toPorts: [{ports: [{port: "80", protocol: TCP}]}]
    ---
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: lookups, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}], rules: {dns: [{matchPattern: "*"}]}}]
  from: deploy/client
  to: http://www.example.com
  cilium: allowed
  decidable: true

- name: a listed name is closed on other ports
  source: to-fqdns
  policies: *site
  from: deploy/client
  to: www.example.com:443
  cilium: denied
  decidable: true

- name: a name that is not listed is closed
  source: to-fqdns
  policies: *site
  from: deploy/client
  to: www.example.org:80
  cilium: denied
  decidable: true

- name: a listed name stays closed when no DNS rule lets Cilium see the answers
  source: docs
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: blind, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toFQDNs: [{matchName: www.example.com}]
  from: deploy/client
  to: www.example.com:443
  cilium: denied
  decidable: true

- name: a star in a pattern stands for one label
  source: docs
  policies: &pattern |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: pattern, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}], rules: {dns: [{matchPattern: "*"}]}}]
      - toFQDNs: [{matchPattern: "*.example.com"}, {matchPattern: "**.example.org"}]
  from: deploy/client
  to: api.example.com:443
  cilium: allowed
  decidable: true

- name: a star in a pattern does not cross a dot
  source: docs
  policies: *pattern
  from: deploy/client
  to: eu.api.example.com:443
  cilium: denied
  decidable: true

- name: a pattern for subdomains does not match the domain itself
  source: docs
  policies: *pattern
  from: deploy/client
  to: example.com:443
  cilium: denied
  decidable: true

- name: two stars at the start of a pattern stand for several labels
  source: docs
  policies: *pattern
  from: deploy/client
  to: eu.api.example.org:443
  cilium: allowed
  decidable: false # only since Cilium 1.19

- name: a DNS rule for some names refuses the lookup of the others
  source: docs
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: few-lookups, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}], rules: {dns: [{matchPattern: "*.example.com"}]}}]
      - toEntities: [world]
  from: deploy/client
  to: www.example.org:443
  cilium: denied
  decidable: false

- name: a port can be given by the name that the container has for it
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: named, namespace: shop}
    spec: {endpointSelector: {}, ingress: [{fromEndpoints: [{}], toPorts: [{ports: [{port: http}]}]}]}
  from: deploy/client
  to: echo-80:80
  cilium: allowed
  decidable: true

- name: the name of a port that the pod lacks opens nothing
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: named, namespace: shop}
    spec: {endpointSelector: {}, ingress: [{fromEndpoints: [{}], toPorts: [{ports: [{port: metrics}]}]}]}
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: a port for UDP does not open TCP
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: udp, namespace: shop}
    spec: {endpointSelector: {}, ingress: [{toPorts: [{ports: [{port: "8080", protocol: UDP}]}]}]}
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: port 0 stands for every port
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: zero, namespace: shop}
    spec: {endpointSelector: {}, ingress: [{toPorts: [{ports: [{port: "0", protocol: TCP}]}]}]}
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: what spec and specs allow adds up
  source: code
  policies: &specs |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: several, namespace: shop}
    spec: {endpointSelector: {matchLabels: {app: echo}}, ingress: [{}]}
    specs:
    - {endpointSelector: {matchLabels: {app: client}}, egress: [{}]}
    - {endpointSelector: {matchLabels: {app: echo}}, ingress: [{fromEndpoints: [{}]}]}
  from: deploy/client2
  to: echo:8080
  cilium: allowed
  decidable: true

- name: each entry of specs isolates the pods of its own selector
  source: code
  policies: *specs
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: a policy that turns default deny off does not isolate
  source: docs
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: lenient, namespace: shop}
    spec:
      endpointSelector: {}
      enableDefaultDeny: {ingress: false}
      ingress: [{fromEndpoints: [{matchLabels: {app: client2}}]}]
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: a policy that turns default deny off does not undo the isolation by another
  source: code
  policies: &lenient |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: lenient, namespace: shop}
    spec:
      endpointSelector: {}
      enableDefaultDeny: {ingress: false}
      ingress: [{fromEndpoints: [{matchLabels: {app: client2}}]}]
    ---
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: closed, namespace: shop}
    spec: {endpointSelector: {}, ingress: [{}]}
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: the rules of a policy that turns default deny off still allow
  source: code
  policies: *lenient
  from: deploy/client2
  to: echo:8080
  cilium: allowed
  decidable: true

- name: a cluster-wide policy admits the namespace that it names
  source: ingress-from-specific-namespace-ccnp
  policies: &guests |
    apiVersion: cilium.io/v2
    kind: CiliumClusterwideNetworkPolicy
    metadata: {name: guests}
    spec:
      endpointSelector: {matchLabels: {io.kubernetes.pod.namespace: shop, kind: echo}}
      ingress:
      - fromEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: other}}]
  from: deploy/other/visitor
  to: echo.shop:8080
  cilium: allowed
  decidable: true

- name: a cluster-wide policy does not admit a pod's own namespace unasked
  source: code
  policies: *guests
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: true

- name: a cluster-wide policy lets pods out to the namespace that it names
  source: egress-to-specific-namespace-ccnp
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumClusterwideNetworkPolicy
    metadata: {name: outing}
    spec:
      endpointSelector: {matchLabels: {io.kubernetes.pod.namespace: other, kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: shop}}]
  from: deploy/other/visitor
  to: echo.shop:8080
  cilium: allowed
  decidable: true

- name: an empty peer selector in a cluster-wide policy matches the pods of every namespace
  source: code
  policies: &pods |
    apiVersion: cilium.io/v2
    kind: CiliumClusterwideNetworkPolicy
    metadata: {name: pods}
    spec: {endpointSelector: {matchLabels: {app: echo}}, ingress: [{fromEndpoints: [{}]}]}
  from: deploy/other/visitor
  to: echo.shop:8080
  cilium: allowed
  decidable: true

- name: an empty peer selector in a cluster-wide policy matches no caller from outside
  source: code
  policies: *pods
  from: lan
  to: 192.0.2.80:80
  cilium: denied
  decidable: true

- name: a policy for nodes isolates no pod
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumClusterwideNetworkPolicy
    metadata: {name: firewall}
    spec: {nodeSelector: {}, ingress: [{fromEntities: [remote-node]}]}
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: a deny rule for egress beats an allow rule
  source: client-egress-to-echo-deny
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: open, namespace: shop}
    spec: {endpointSelector: {}, ingress: [{fromEndpoints: [{}]}], egress: [{toEndpoints: [{}]}]}
    ---
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: not-echo, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}]}]
      egressDeny:
      - toEndpoints: [{matchLabels: {kind: echo}}]
        toPorts: [{ports: [{port: "8080", protocol: TCP}]}]
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: false

- name: a deny rule for ingress beats an allow rule
  source: echo-ingress-from-other-client-deny
  policies: &not-second |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: open, namespace: shop}
    spec: {endpointSelector: {}, ingress: [{fromEndpoints: [{}]}]}
    ---
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: not-second, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: echo}}
      ingressDeny: [{fromEndpoints: [{matchLabels: {other: client}}]}]
  from: deploy/client2
  to: echo:8080
  cilium: denied
  decidable: false

- name: a deny rule leaves other peers to the allow rules
  source: echo-ingress-from-other-client-deny
  policies: *not-second
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: a deny rule can give its port by name
  source: client-ingress-to-echo-named-port-deny
  policies: &not-http |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: not-http, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: echo}}
      ingress:
      - fromEndpoints: [{}]
      ingressDeny:
      - fromEndpoints: [{matchLabels: {app: client}}]
        toPorts: [{ports: [{port: "http", protocol: TCP}]}]
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: false

- name: a deny rule for a port leaves that port open to other peers
  source: client-ingress-to-echo-named-port-deny
  policies: *not-http
  from: deploy/client2
  to: echo:8080
  cilium: allowed
  decidable: true

- name: a denied block is closed though all addresses are allowed
  source: client-egress-to-cidr-deny
  policies: &not-block |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: not-block, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toCIDR: [0.0.0.0/0]
      egressDeny: [{toCIDRSet: [{cidr: 203.0.113.0/24, except: [203.0.113.9/32]}]}]
  from: deploy/client
  to: 203.0.113.10:443
  cilium: denied
  decidable: false

- name: an exception to a denied block is left to the allow rules
  source: client-egress-to-cidr-deny
  policies: *not-block
  from: deploy/client
  to: 203.0.113.9:443
  cilium: allowed
  decidable: true

- name: a deny rule alone isolates, so what it does not match is closed too
  source: client-egress-to-cidr-deny-default
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: only-deny, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egressDeny: [{toCIDRSet: [{cidr: 203.0.113.0/24, except: [203.0.113.9/32]}]}]
  from: deploy/client
  to: 203.0.113.9:443
  cilium: denied
  decidable: true

- name: a deny rule with default deny off closes nothing that it does not match
  source: code
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: only-deny, namespace: shop}
    spec: {endpointSelector: {}, enableDefaultDeny: {egress: false}, egressDeny: [{toCIDR: [203.0.113.0/24]}]}
  from: deploy/client
  to: 198.51.100.7:443
  cilium: allowed
  decidable: true

- name: a request that an HTTP rule lists gets in
  source: echo-ingress-l7
  policies: &paths |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: paths, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: echo}}
      ingress:
      - fromEndpoints: [{matchLabels: {other: client}}]
        toPorts: [{ports: [{port: "8080", protocol: TCP}], rules: {http: [{method: GET, path: /menu}]}}]
  from: deploy/client2
  to: http://echo:8080/menu
  cilium: allowed
  decidable: false

- name: a request that no HTTP rule lists is refused
  source: echo-ingress-l7
  policies: *paths
  from: deploy/client2
  to: http://echo:8080/till
  cilium: denied
  decidable: false

- name: a peer that the rule does not select never gets as far as its HTTP rules
  source: echo-ingress-l7
  policies: *paths
  from: deploy/client
  to: http://echo:8080/menu
  cilium: denied
  decidable: true

- name: a plain rule for the same port makes HTTP rules void
  source: docs
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: paths, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: echo}}
      ingress:
      - fromEndpoints: [{}]
        toPorts: [{ports: [{port: "8080", protocol: TCP}], rules: {http: [{path: /menu}]}}]
      - fromEndpoints: [{matchLabels: {app: client}}]
        toPorts: [{ports: [{port: "8080", protocol: TCP}]}]
  from: deploy/client
  to: http://echo:8080/till
  cilium: allowed
  decidable: true

- name: an HTTP rule decides on the requests to a listed name
  source: to-fqdns-with-proxy
  policies: &front-page |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: front-page, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: client}}
      egress:
      - toEndpoints: [{matchLabels: {io.kubernetes.pod.namespace: kube-system, k8s-app: kube-dns}}]
        toPorts: [{ports: [{port: "53", protocol: ANY}], rules: {dns: [{matchPattern: "*"}]}}]
      - toFQDNs: [{matchName: www.example.com}]
        toPorts: [{ports: [{port: "80", protocol: TCP}], rules: {http: [{method: GET, path: /}]}}]
  from: deploy/client
  to: http://www.example.com/
  cilium: allowed
  decidable: false

- name: a port beside that of an HTTP rule is closed
  source: to-fqdns-with-proxy
  policies: *front-page
  from: deploy/client
  to: www.example.com:443
  cilium: denied
  decidable: true

- name: a peer that fails authentication stays out
  source: echo-ingress-auth-always-fail
  policies: |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: proof, namespace: shop}
    spec:
      endpointSelector: {matchLabels: {kind: echo}}
      ingress:
      - {fromEndpoints: [{matchLabels: {kind: client}}], authentication: {mode: test-always-fail}}
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: false

- name: a Cilium policy opens what a NetworkPolicy has closed
  source: code
  policies: |
    apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    metadata: {name: closed, namespace: shop}
    spec: {podSelector: {}, policyTypes: [Ingress]}
    ---
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: clients, namespace: shop}
    spec: {endpointSelector: {}, ingress: [{fromEndpoints: [{matchLabels: {app: client}}]}]}
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: a NetworkPolicy opens what a Cilium policy has closed
  source: code
  policies: &both |
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: closed, namespace: shop}
    spec: {endpointSelector: {}, ingress: [{}]}
    ---
    apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    metadata: {name: clients, namespace: shop}
    spec: {podSelector: {}, ingress: [{from: [{podSelector: {matchLabels: {app: client}}}]}]}
  from: deploy/client
  to: echo:8080
  cilium: allowed
  decidable: true

- name: what neither kind of policy allows stays closed
  source: code
  policies: *both
  from: deploy/client2
  to: echo:8080
  cilium: denied
  decidable: true

- name: a deny rule beats a NetworkPolicy that allows everything
  source: code
  policies: |
    apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    metadata: {name: open, namespace: shop}
    spec: {podSelector: {}, ingress: [{}]}
    ---
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: not-client, namespace: shop}
    spec: {endpointSelector: {}, ingressDeny: [{fromEndpoints: [{matchLabels: {app: client}}]}]}
  from: deploy/client
  to: echo:8080
  cilium: denied
  decidable: false
