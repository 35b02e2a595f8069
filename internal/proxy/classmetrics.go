package proxy

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"hash/crc32"
	"net"
	"os"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"minato/internal/model"
	"minato/internal/proxy/record"
	"minato/internal/route"
	"minato/internal/route/table"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/version"
)

// collector has minato's own metrics, and those with the names of ingress-nginx for the classes that ask for them. It
// describes only the former, because the labels of the latter depend on the flags of each class.
type collector struct {
	*record.Metrics
	server *Server

	mu            sync.Mutex
	configByClass map[string]configVersion // by class
}

// configVersion stands for the reloads of nginx. Only scrapes look for a change, so that changes themselves cost nothing.
type configVersion struct {
	hash, changes uint32
	changedAt     time.Time
}

func newCollector(s *Server) *collector {
	return &collector{Metrics: s.chain.Metrics, server: s, configByClass: map[string]configVersion{}}
}

// Collect is for prometheus.Collector.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	c.Metrics.Collect(out)
	snapshot := c.server.latestSnapshot.Load()
	taken := map[string]bool{}
	for _, class := range snapshot.TakenOverConfigs {
		if !class.Flags.Metrics.Enabled {
			continue
		}

		controller := cmp.Or(class.Flags.ControllerClass, "k8s.io/ingress-nginx")
		if taken[controller] { // equal series would spoil the scrape
			controller += "/" + class.Class
		}

		taken[controller] = true
		s := classScrape{collector: c, class: class, snapshot: snapshot, plan: c.server.Plan()}
		if class.Placement == model.AtDedicatedAddress {
			s.plan = s.plan.ClassView(class.Class)
		}

		hostname, _ := os.Hostname() // without one, the label is empty
		collectWithLabels(out, s.collectController, prometheus.Labels{
			"controller_class":     controller,
			"controller_namespace": cmp.Or(os.Getenv("POD_NAMESPACE"), "default"),
			"controller_pod":       cmp.Or(os.Getenv("POD_NAME"), hostname),
		})
		collectWithLabels(out, s.collectCertificates, prometheus.Labels{"class": controller})
	}
}

func collectWithLabels(out chan<- prometheus.Metric, collect prometheus.CollectorFunc, labels prometheus.Labels) {
	prometheus.WrapCollectorWith(labels, collect).Collect(out)
}

// classScrape reads the metrics of one class once.
type classScrape struct {
	*collector
	class    *model.ProxyConfig
	snapshot *model.Snapshot
	plan     *route.Plan
}

// sendMetric sends a metric. labels has names and values in turns.
func sendMetric(out chan<- prometheus.Metric, kind prometheus.ValueType, name, help string, value float64, labels ...string) {
	pairs := prometheus.Labels{}
	for n := 0; n < len(labels); n += 2 {
		pairs[labels[n]] = labels[n+1]
	}
	// A certificate may have a name that is no UTF-8, and must not spoil the other series.
	if m, err := prometheus.NewConstMetric(prometheus.NewDesc(record.NginxMetricPrefix+name, help, nil, pairs), kind,
		value); err == nil {
		out <- m
	}
}

func (s classScrape) collectController(out chan<- prometheus.Metric) {
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
	counted := s.Classes.Get(s.class)
	counted.Collect(out)
	sendMetric(out, counter, "nginx_process_requests_total", "Requests that have ended.", float64(counted.Requests.Load()))
	if s.plan.Port(route.IngressPort(false)).Controller.IsTakenOver() { // else connections belong to no class
		closed := counted.Closed.Load() // first, so that the difference is never negative
		accepted := counted.Accepted.Load()
		sendMetric(out, gauge, "nginx_process_connections", "Open connections of clients.", float64(accepted-closed),
			"state", "active")
		for _, state := range []string{"accepted", "handled"} {
			sendMetric(out, counter, "nginx_process_connections_total", "Connections of clients.", float64(accepted),
				"state", state)
		}
	}

	collectors.NewProcessCollector(collectors.ProcessCollectorOpts{Namespace: record.NginxMetricPrefix + "nginx"}).Collect(
		out)
	sendMetric(out, gauge, "build_info", "The release of minato.", 1, "release", version.Release, "repository", "minato")

	now := s.currentConfigVersion()
	sendMetric(out, gauge, "config_hash", "Checksum of the rules and annotations of the class.", float64(now.hash))
	sendMetric(out, counter, "success", "Scrapes that have found a new config_hash.", float64(now.changes))
	sendMetric(out, gauge, "config_last_reload_successful_timestamp_seconds", "When a scrape first found this config_hash.",
		float64(now.changedAt.Unix()))
	sendMetric(out, gauge, "config_last_reload_successful", "0 while the proxy cannot listen; minato reloads nothing.",
		boolToFloat(s.server.state.Load().problem == ""))
	for name, lacks := range s.orphanStatuses() {
		for kind, orphan := range map[string]bool{"no-service": lacks.noService, "no-endpoint": lacks.noEndpoint} {
			sendMetric(out, gauge, "orphan_ingress", "1 if a backend of the Ingress has no Service, or no ready endpoint.",
				boolToFloat(orphan), "namespace", name.Namespace, "ingress", name.Name, "type", kind)
		}
	}
}

func boolToFloat(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

// classRules iterates over the rules of the class.
func (s classScrape) classRules(yield func(*table.Rule) bool) {
	for _, h := range s.plan.Hosts() {
		for _, r := range h.AllRules() {
			if s.isSameClass(r.Controller) && !yield(r) {
				return
			}
		}
	}
}

func (s classScrape) isSameClass(c *model.ProxyConfig) bool {
	return c != nil && c.Class == s.class.Class
}

func (s classScrape) currentConfigVersion() configVersion {
	hash := crc32.NewIEEE()
	for r := range s.classRules {
		fmt.Fprintln(hash, r.Host, r)
	}

	for i := range s.snapshot.Ingresses() {
		if s.isSameClass(i.TakenOverConfig) && i.Raw != nil {
			fmt.Fprintln(hash, i.Name, i.Raw.Annotations)
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if last, known := s.configByClass[s.class.Class]; !known || last.hash != hash.Sum32() {
		s.configByClass[s.class.Class] = configVersion{hash: hash.Sum32(), changes: last.changes + 1, changedAt: time.Now()}
	}
	return s.configByClass[s.class.Class]
}

type orphanStatus struct{ noService, noEndpoint bool }

func (s classScrape) orphanStatuses() map[model.IngressName]orphanStatus {
	all := map[model.IngressName]orphanStatus{}
	for r := range s.classRules {
		for _, b := range r.Backends {
			if b.Source.Name == "" {
				continue
			}
			lacks, service, pool := all[b.Source.ObjectName], s.snapshot.Service(b.Pool.Service), s.plan.Pool(b.Pool)
			lacks.noService = lacks.noService || service == nil
			lacks.noEndpoint = lacks.noEndpoint || (service != nil && service.ExternalName == "" &&
				(pool == nil || len(pool.Backends) == 0))
			all[b.Source.ObjectName] = lacks
		}
	}
	return all
}

// collectCertificates reports the certificate that each host with TLS shows, and the default one as the host "_".
func (s classScrape) collectCertificates(out chan<- prometheus.Metric) {
	byDefault := s.class.Flags.DefaultCertificate
	sendCertificateMetrics(out, "_", byDefault, s.class.DefaultCertificate)
	for _, h := range s.plan.Hosts() {
		if h.TLS == nil || h.Name == "" || h.Passthrough != nil {
			continue
		}
		if i := s.snapshot.Ingress(h.TLS.Source.ObjectName); i != nil && s.isSameClass(i.TakenOverConfig) {
			secret, _ := model.ParseObjectName(h.TLS.Secret) // zero if none is named
			if h.TLS.Certificate == nil || h.TLS.Certificate == s.class.DefaultCertificate {
				secret = byDefault
			}
			sendCertificateMetrics(out, h.Name, secret, cmp.Or(h.TLS.Certificate, s.class.DefaultCertificate))
		}
	}
}

func sendCertificateMetrics(out chan<- prometheus.Metric, host string, secret model.ObjectName, c *model.Certificate) {
	if c == nil {
		return
	}

	leaf, err := x509.ParseCertificate(c.Chain[0])
	if err != nil { // package source has read it before
		return
	}

	labels := []string{"host", host, "namespace", secret.Namespace, "secret_name", secret.Name,
		"identifier", leaf.Issuer.SerialNumber + "-" + leaf.SerialNumber.String()}
	sendMetric(out, prometheus.GaugeValue, "ssl_expire_time_seconds", "When the certificate of a host expires, as Unix time.",
		float64(leaf.NotAfter.Unix()), labels...)
	sendMetric(out, prometheus.GaugeValue, "ssl_certificate_info", "The certificate of a host.", 1, append(labels,
		"issuer_common_name", leaf.Issuer.CommonName, "issuer_organization", append(leaf.Issuer.Organization, "")[0],
		"serial_number", leaf.SerialNumber.String(), "public_key_algorithm", leaf.PublicKeyAlgorithm.String())...)
}

// countConn returns a socket that counts as a connection of a class until it is closed. The class may be nil.
func (s *Server) countConn(socket net.Conn, class *model.ProxyConfig) net.Conn {
	tcp, is := socket.(connlimit.Socket)
	if class == nil || !class.Flags.Metrics.Enabled || !is {
		return socket
	}
	counts := s.chain.Metrics.Classes.Get(class)
	counts.Accepted.Add(1)
	return connlimit.WithCloseHook(tcp, func() { counts.Closed.Add(1) })
}
