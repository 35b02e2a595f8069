package podcontrol

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/inspect/report"
	"minato/internal/model"
)

// Metrics returns a collector for the same data that `minato status` evaluates, so that alerts and the CLI agree. If
// metalLB is set, the collector also exports metrics under MetalLB's names.
func (s *Server) Metrics(metalLB bool) prometheus.Collector {
	return collector{server: s, exportMetalLBMetrics: metalLB}
}

type collector struct {
	server               *Server
	exportMetalLBMetrics bool
}

// Describe sends no descriptors, because the set of metrics depends on the enabled components and on leadership.
func (collector) Describe(chan<- *prometheus.Desc) {}

func (m collector) Collect(out chan<- prometheus.Metric) {
	p := m.server.process.Load()
	if p.Node == nil {
		return
	}

	r := p.buildReport()
	snapshot := p.Node.Snapshot()
	g := gaugeWriter(out)
	g.writeHealth(r, p.IngressClass)
	g.writeDNSEndpointCount(snapshot)
	if p.ProxyService != (model.ServiceName{}) && snapshot.Complete {
		g.set("minato_ingress_service_endpoints", "Endpoints of the Service in front of the pods of a class.",
			countServingAddrs(snapshot.Service(p.ProxyService), model.TCP), "class", p.IngressClass)
	}

	g.writeLoadBalancerAddrs(r)
	// Only the leader exports the cluster-wide metrics, so that they appear once.
	reportsAgents := r.Serves(report.ComponentController) ||
		r.Serves(report.ComponentProxy) ||
		r.Serves(report.ComponentLoadBalancer)
	if r.Leader && reportsAgents {
		g.writeAgentReadiness(snapshot)
	}
	if r.Leader && r.Serves(report.ComponentIngress) {
		g.writeCertificateExpiry(snapshot)
	}
	if m.exportMetalLBMetrics && r.Serves(report.ComponentLoadBalancer) {
		g.writeMetalLB(r, snapshot)
	}
}

// gaugeWriter writes the gauges of one scrape to the collector's channel.
type gaugeWriter chan<- prometheus.Metric

// set writes a gauge. labels alternates between label names and values.
func (g gaugeWriter) set(name, help string, value float64, labels ...string) {
	labelSet := prometheus.Labels{}
	for pair := range slices.Chunk(labels, 2) {
		labelSet[pair[0]] = strings.ToValidUTF8(pair[1], "?")
	}
	g <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, labelSet), prometheus.GaugeValue, value)
}

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// writeHealth writes the gauges for faults, readiness, leadership and lag.
func (g gaugeWriter) writeHealth(r report.Pod, class string) {
	faults := map[string]bool{}
	for _, f := range r.Faults() {
		faults[f.Part] = true
	}

	for part := range faults {
		g.set("minato_fault", "1 for each part that `minato status` shows as failing.", 1, "part", part)
	}

	for _, component := range r.EnabledComponents {
		classLabel := ""
		if component == report.ComponentIngress {
			classLabel = class
		}

		// The controller allocates load balancer addresses, but announces none.
		onlyAllocates := component == report.ComponentLoadBalancer && r.Serves(report.ComponentController)
		if !onlyAllocates {
			g.set("minato_serving", "1 if the process is ready for a job.", boolToFloat(!faults[notReadyProblemName]),
				"component", component, "class", classLabel)
		}
		g.set("minato_leader", "1 if the process does a job's work for the whole cluster.", boolToFloat(r.Leader),
			"component", component, "class", classLabel)
	}

	for _, c := range r.Components {
		g.set("minato_behind_seconds", "For how long the component has not reached the newest revision.",
			c.Lag(r.Time).Seconds(), "component", c.Component)
	}
}

// writeDNSEndpointCount writes the number of endpoints of the cluster's DNS Service. If there is no Service kube-dns,
// as in RKE2, it uses the first Service in kube-system that has port 53.
func (g gaugeWriter) writeDNSEndpointCount(s *model.Snapshot) {
	svc := s.Service(model.DNSService)
	for other := range s.ServicesInNamespace(model.DNSService.Namespace) {
		if svc == nil && slices.ContainsFunc(other.Frontends, func(f model.Frontend) bool { return f.Addr.Port() == 53 }) {
			svc = other
		}
	}
	if svc != nil && s.Complete {
		g.set("minato_dns_service_endpoints", "Endpoints of the cluster's DNS Service that answer queries.",
			countServingAddrs(svc, model.UDP))
	}
}

// countServingAddrs counts the distinct ready or serving endpoint addresses of svc, which may be nil.
func countServingAddrs(svc *model.Service, protocol model.Protocol) float64 {
	if svc == nil {
		return 0
	}
	addrs := map[netip.Addr]bool{}
	for b := range svc.AllBackends() {
		if b.Protocol == protocol && b.CanServe() {
			addrs[b.Addr.Addr()] = true
		}
	}
	return float64(len(addrs))
}

// writeAgentReadiness writes the number of ready agents, and the Ready nodes that lack one. The data comes from the
// API, because Prometheus cannot scrape an agent while kube-proxy holds the metrics port.
func (g gaugeWriter) writeAgentReadiness(s *model.Snapshot) {
	ready := 0
	for n := range s.Nodes() {
		lacksAgent := s.LacksAgent(n.Name)
		if lacksAgent && n.Ready {
			g.set("minato_agent_missing", "1 for each node that is Ready and has no ready agent.", 1, "node", n.Name)
		} else if !lacksAgent && s.AgentsKnown() {
			ready++
		}
	}
	g.set("minato_ready_agents", "Nodes that have a ready agent.", float64(ready))
}

func (g gaugeWriter) writeLoadBalancerAddrs(r report.Pod) {
	for _, a := range r.Addresses {
		if a.IsCertainlyUnannounced() {
			g.set("minato_address_unannounced", "1 for each load balancer address that no node can announce.", 1,
				"address", a.Address.String(), "services", strings.Join(a.Services, ","))
		}
	}

	for _, p := range r.Allocation.Pools {
		labels := []string{"pool", p.Name, "family", p.Family()}
		g.set("minato_pool_addresses", "Addresses that a pool can give.", float64(p.Size), labels...)
		g.set("minato_pool_addresses_used", "Addresses of a pool that Services have.", float64(p.Used), labels...)
		g.set("minato_services_without_address", "Services that wait for an address of a pool.", float64(p.WaitingServices),
			labels...)
	}
}

// writeCertificateExpiry writes the earliest certificate expiry of each Ingress and Gateway, and of the default
// certificates.
func (g gaugeWriter) writeCertificateExpiry(s *model.Snapshot) {
	type object struct{ kind, namespace, name string }
	earliest := map[object]time.Time{}
	add := func(o object, certificates ...*model.Certificate) {
		for _, c := range certificates {
			if old, known := earliest[o]; c != nil && (!known || c.NotAfter.Before(old)) {
				earliest[o] = c.NotAfter
			}
		}
	}

	add(object{kind: "default"}, s.DefaultCertificate)
	for _, c := range s.TakenOverConfigs {
		add(object{kind: "default"}, c.DefaultCertificate)
	}

	for i := range s.Ingresses() {
		for _, tls := range i.TLS {
			if i.Served {
				add(object{"Ingress", i.Name.Namespace, i.Name.Name}, tls.Certificate)
			}
		}
	}

	for gateway := range s.GatewayAPI.Gateways.Values() {
		listeners := slices.Clone(gateway.Listeners)
		for _, set := range gateway.ListenerSets {
			listeners = append(listeners, set.Listeners...)
		}
		for _, l := range listeners {
			add(object{"Gateway", gateway.Ref.Namespace, gateway.Ref.Name}, l.Certificates...)
		}
	}

	for o, expiry := range earliest {
		g.set("minato_certificate_expiry_timestamp_seconds", "When the first certificate of an object ends.",
			float64(expiry.Unix()), "kind", o.kind, "namespace", o.namespace, "name", o.name)
	}
}
