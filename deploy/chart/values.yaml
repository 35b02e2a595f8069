# Each `config` takes flags of minato-agent, such as `metrics-address: 0.0.0.0`. docs/reference/agent.md lists them.

image:
  repository: localhost/minato-agent # the name that `make image` gives it
  tag: latest
  pullPolicy: IfNotPresent
  pullSecrets: [] # names of imagePullSecrets; minato-dns needs them in kube-system too

clusterDomain: "" # default: the domain in kubeadm-config, or cluster.local

# Refuse `helm uninstall` while minato is the only Service proxy or DNS server, and the deletion of objects that minato
# has taken over. Needs Kubernetes 1.30.
uninstallGuard: true

# The DaemonSet minato-agent (hostNetwork). It replaces kube-proxy and MetalLB's speakers.
agent:
  # auto is [proxy, loadbalancer]. A new installation gets no proxy if Cilium or Calico replaces kube-proxy, and no
  # loadbalancer if Cilium has address pools. If you add dns or ingress, the agents serve that component themselves,
  # and get its RBAC permissions. [] installs no agents.
  components: auto
  # The chart looks up api-server, service-cidr and cluster-cidr in the cluster, unless you set them here.
  config: {}
  # Create the namespace of the address pools if it is missing. The agents may then read pods and ConfigMaps only there.
  createPoolNamespace: true
  # For `helm template` and Argo CD, which cannot see that namespace: do not create it, but limit the permissions to it.
  poolNamespaceExists: false
  createHeartbeatKey: true # false: the agents use the Secret minato-heartbeat if you have created one
  seLinuxOptions: {type: spc_t} # container_t cannot write the state directory on the host; null sets none
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  nodeSelector: {}
  tolerations: [{operator: Exists}]
  affinity: {}
  podLabels: {}
  podAnnotations: {}
  env: [] # as in a container, such as [{name: GOMEMLIMIT, value: 200MiB}]
  priorityClassName: "" # default: system-node-critical
  updateStrategy: {} # default: a new agent starts beside the old one, on one node at a time

# The Deployment minato-controller allocates LoadBalancer IPs, so that nodes need no permission to write Services.
# It uses agent.config.
controller:
  # Without the controller, the agents use leader election instead. They also do so with dns or ingress in
  # agent.components, and if the chart cannot tell that the namespace of the pools exists.
  enabled: true
  createPoolCRDs: false # create MetalLB's CRDs if they are missing; they are never changed or deleted
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  nodeSelector: {}
  tolerations: [] # added to those for the control plane and for new nodes
  affinity: {} # default: prefer control plane nodes
  podLabels: {}
  podAnnotations: {}
  env: []
  priorityClassName: "" # default: system-cluster-critical

# The Deployment kube-system/minato-dns. Beside CoreDNS, it gets no queries until `minato migrate cluster --switch dns`.
dns:
  enabled: true
  serve: false # for a cluster without CoreDNS: give the pods the label k8s-app=kube-dns at once
  clusterIP: "" # for a cluster without the Service kube-dns: create it with this IP (the kubelets' clusterDNS)
  watchPods: false # for `pods verified` in the Corefile: let the DNS pods list and watch the pods of all namespaces
  replicas: 2
  config: {}
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  nodeSelector: {}
  tolerations:
  - {key: CriticalAddonsOnly, operator: Exists}
  - {key: node-role.kubernetes.io/control-plane, effect: NoSchedule}
  affinity: {}
  topologySpreadConstraints: [] # default: always spread over nodes; labelSelector defaults to these pods
  podLabels: {}
  podAnnotations: {}
  env: []
  priorityClassName: "" # default: system-cluster-critical
  updateStrategy: {} # default: a new pod starts before an old one terminates
  # A HorizontalPodAutoscaler instead of replicas.
  autoscaling: {enabled: false, minReplicas: 2, maxReplicas: 10, targetCPUUtilizationPercentage: 80}

# The ingress controller: one workload, Service and ServiceAccount for each IngressClass.
ingress:
  enabled: true
  classes: # a class can override each key below, or clear it with {}; `minato: null` removes the default class
    minato: {}
  createClass: true # false if the IngressClass already exists; a class that is taken over is never created
  # Also serve the GatewayClass of the same name, which appears once the cluster has the CRDs of the Gateway API.
  # This needs Kubernetes 1.30, and grants permission to write the Services of Gateways.
  gatewayAPI: true
  kind: auto # Deployment or DaemonSet; auto is Deployment, except beside Cilium's L2 announcements
  replicas: 2
  terminationGracePeriodSeconds: 300 # at least 45 more than worker-shutdown-timeout
  hostPorts: false # also open ports 80 and 443, and the ports below, as hostPorts on the nodes that run a pod
  http3: false # also open UDP port 443, for `use-http3` in the parameters of the IngressClass; Gateways do not need it
  tcpPorts: [] # the ports in ingress-nginx's ConfigMap tcp-services, such as [22]
  udpPorts: [] # the ports in udp-services
  service:
    type: auto # LoadBalancer, NodePort or ClusterIP; auto is LoadBalancer, but NodePort in a cloud, which may charge
    annotations: {}
    labels: {} # for a pool that selects Services by label, such as Cilium's
    # Default: the agents' load-balancer-class, or else the Service's current class. On k3s, a new Service gets
    # minato.io/lb if ServiceLB already uses port 80 or 443. `none` sets no class.
    loadBalancerClass: ""
    externalTrafficPolicy: Local # with Cluster, SNAT hides the client's source IP from the proxies
    directServerReturn: false # spread a layer 2 IP over the proxies of all nodes; needs LoadBalancer and Local
    loadBalancerSourceRanges: []
    nodePorts: {} # such as {http: 30080, https: 30443}; default: Kubernetes chooses them
  config: {} # a flag that can be repeated takes a list, such as `take-over-flag: [--enable-ssl-passthrough]`
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  topologySpreadConstraints: [] # default: spread over nodes if possible; labelSelector defaults to these pods
  podLabels: {}
  podAnnotations: {}
  env: []
  priorityClassName: ""
  updateStrategy: {} # default: a new pod starts before an old one terminates
  # A HorizontalPodAutoscaler instead of replicas.
  autoscaling: {enabled: false, minReplicas: 2, maxReplicas: 10, targetCPUUtilizationPercentage: 80}

# For the Prometheus Operator and Grafana; see docs/operate/monitoring.md.
monitoring:
  monitors: false # create Service- and PodMonitors; this exposes the metrics on the node IPs, without authentication
  alerts: false # create a PrometheusRule
  trafficAlerts: false # add alerts for your Services, Ingresses and routes that fail; needs alerts
  dashboard: false # create a ConfigMap with the Grafana dashboard
  labels: {} # the labels by which Prometheus selects monitors and rules, such as `release: kube-prometheus-stack`
  disabledAlerts: [] # names of alerts
