# A rule file of Prometheus, for the users' own Services and routes. An alert needs at least 10 failures in five minutes,
# which are over 5% of the traffic. Intended refusals, unknown hosts and clients that leave do not count.
groups:
- name: minato-traffic
  rules:
  - alert: MinatoServiceFailing
    expr: |
      (sum by (namespace, service) (increase(minato_service_connections_total{verdict="refused"}[5m])) >= 10)
      / sum by (namespace, service) (increase(minato_service_connections_total[5m])) > 0.05
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value | humanizePercentage }} of the connections to Service {{ $labels.namespace }}/{{ $labels.service }} are refused, because it has no ready endpoint. Run `minato explain -n {{ $labels.namespace }} service/{{ $labels.service }}`."
  - alert: MinatoIngressFailing
    expr: |
      (sum by (namespace, ingress, cause) (increase(minato_ingress_requests_by_cause_total{ingress!="", cause=~"no_endpoint|refused|unreachable|tls|timeout|reset|invalid_response|backend_error|invalid_route|auth_error|loop|overloaded"}[5m])) >= 10)
      / ignoring (cause) group_left sum by (namespace, ingress) (increase(minato_ingress_requests_total[5m])) > 0.05
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value | humanizePercentage }} of the requests to Ingress {{ $labels.namespace }}/{{ $labels.ingress }} fail with the cause {{ $labels.cause }}. Run `minato explain -n {{ $labels.namespace }} ingress/{{ $labels.ingress }}`."
  - alert: MinatoRouteFailing
    expr: |
      (sum by (namespace, kind, route, cause) (increase(minato_gateway_requests_by_cause_total{route!="", cause=~"no_endpoint|refused|unreachable|tls|timeout|reset|invalid_response|backend_error|invalid_route|auth_error|loop|overloaded"}[5m])) >= 10)
      / ignoring (cause) group_left sum by (namespace, kind, route) (increase(minato_gateway_requests_total[5m])) > 0.05
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.kind }} {{ $labels.namespace }}/{{ $labels.route }} fail with the cause {{ $labels.cause }}. Run `minato explain -n {{ $labels.namespace }} {{ $labels.kind | toLower }}/{{ $labels.route }}`."
