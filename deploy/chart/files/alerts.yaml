# A rule file of Prometheus. The chart adds an alert for each job that has no ready pod at all.
groups:
- name: minato
  rules:
  - alert: MinatoDNSNotServed
    expr: max(minato_dns_service_endpoints) == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "The Service kube-dns is missing or has no endpoint, so nobody answers queries. Run `minato doctor`."
  - alert: MinatoIngressUnreachable
    expr: max by (class) (minato_ingress_service_endpoints) == 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: "The Service of class {{ $labels.class }} is missing or has no endpoint. Apply the chart again."
  - alert: MinatoAgentMissing
    expr: max by (node) (minato_agent_missing) == 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "Node {{ $labels.node }} has no ready agent, so Services work there only with another proxy."
  - alert: MinatoFault
    expr: minato_fault == 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.part }} fails in a pod on {{ $labels.node }}. `minato status` says why."
  - alert: MinatoNoLeader
    expr: max by (component, class) (minato_leader{component=~"dns|ingress"}) == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "No pod for {{ $labels.component }} {{ $labels.class }} leads, so none writes status. Run `minato doctor`."
  - alert: MinatoBehind
    expr: minato_behind_seconds > 60
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.component }} on {{ $labels.node }} has not applied the changes of more than a minute."
  - alert: MinatoObjectSetAside
    expr: max(minato_objects_set_aside) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "An object is not in force. `minato status` names it."
  - alert: MinatoConntrackFull
    expr: minato_conntrack_entries / (minato_conntrack_limit > 0) > 0.9
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "Node {{ $labels.node }} will soon drop new connections. Raise net.netfilter.nf_conntrack_max."
  - alert: MinatoPoolFull
    expr: minato_pool_addresses_used >= minato_pool_addresses and minato_services_without_address > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "Pool {{ $labels.pool }} is full, and a Service waits for an address."
  - alert: MinatoAddressUnannounced
    expr: max by (address, services) (minato_address_unannounced) == 1
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: "No node announces {{ $labels.address }} of {{ $labels.services }}. Run `minato doctor`."
  - alert: MinatoBGPSessionDown
    expr: minato_bgp_session_up == 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "The BGP session between {{ $labels.node }} and {{ $labels.peer }} is down. `minato status` says why."
  - alert: MinatoBFDSessionDown
    expr: minato_bfd_session_up == 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "BFD between {{ $labels.node }} and {{ $labels.peer }} is down."
  - alert: MinatoCertificateExpires
    expr: min by (kind, namespace, name) (minato_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "A certificate ends within a week: {{ $labels.kind }} {{ $labels.namespace }}/{{ $labels.name }}."
