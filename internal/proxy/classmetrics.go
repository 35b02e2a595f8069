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

// collector exports minato's own metrics, and ingress-nginx's metrics for each IngressClass that enables them. Describe
// omits the ingress-nginx metrics, because their labels depend on each class's flags.
type collector struct {
	*record.Metrics
	server *Server

	mu            sync.Mutex
	configByClass map[string]configVersion
}

// configVersion tracks the configuration changes of a class, which are exported as nginx reloads. Changes are detected
// only during a scrape, so that applying them costs nothing extra.
type configVersion struct {
	hash, changeCount uint32
	changedAt         time.Time
}

func newCollector(s *Server) *collector {
	return &collector{Metrics: s.chain.Metrics, server: s, configByClass: map[string]configVersion{}}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	c.Metrics.Collect(out)

	snapshot := c.server.latestSnapshot.Load()
	usedControllers := map[string]bool{}
	for _, class := range snapshot.TakenOverConfigs {
		if !class.Flags.Metrics.Enabled {
			continue
		}

		controller := cmp.Or(class.Flags.ControllerClass, "k8s.io/ingress-nginx")
		if usedControllers[controller] { // duplicate series would fail the whole scrape
			controller += "/" + class.Class
		}
		usedControllers[controller] = true

		scrape := classScrape{collector: c, class: class, snapshot: snapshot, plan: c.server.Plan()}
		if class.Placement == model.AtDedicatedAddress {
			scrape.plan = scrape.plan.ClassView(class.Class)
		}

		hostname, _ := os.Hostname() // on error, the label is empty
		collectWithLabels(out, scrape.collectControllerMetrics, prometheus.Labels{
			"controller_class":     controller,
			"controller_namespace": cmp.Or(os.Getenv("POD_NAMESPACE"), "default"),
			"controller_pod":       cmp.Or(os.Getenv("POD_NAME"), hostname),
		})
		collectWithLabels(out, scrape.collectCertificates, prometheus.Labels{"class": controller})
	}
}

func collectWithLabels(out chan<- prometheus.Metric, collect prometheus.CollectorFunc, labels prometheus.Labels) {
	prometheus.WrapCollectorWith(labels, collect).Collect(out)
}

// classScrape collects the metrics of one class during one scrape.
type classScrape struct {
	*collector
	class    *model.ProxyConfig
	snapshot *model.Snapshot
	plan     *route.Plan
}

// sendMetric sends one metric, with the ingress-nginx prefix added to its name. labelPairs alternates names and values.
func sendMetric(out chan<- prometheus.Metric, valueType prometheus.ValueType, name, help string, value float64,
	labelPairs ...string) {
	labels := prometheus.Labels{}
	for i := 0; i < len(labelPairs); i += 2 {
		labels[labelPairs[i]] = labelPairs[i+1]
	}

	desc := prometheus.NewDesc(record.NginxMetricPrefix+name, help, nil, labels)
	metric, err := prometheus.NewConstMetric(desc, valueType, value)
	if err != nil {
		return // a name in a certificate may be invalid UTF-8, which must not break the other series
	}
	out <- metric
}

// collectControllerMetrics sends the request, connection, process and configuration metrics of the class.
func (s classScrape) collectControllerMetrics(out chan<- prometheus.Metric) {
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue

	stats := s.Classes.Get(s.class)
	stats.Collect(out)
	sendMetric(out, counter, "nginx_process_requests_total", "Requests that have ended.", float64(stats.Requests.Load()))

	// Connections are counted for the listening port as a whole. Report them only if that port uses the settings of an
	// ingress-nginx class.
	if s.plan.Port(route.IngressPort(plainPort)).ProxyConfig.IsTakenOver() {
		closed := stats.ClosedConns.Load() // load before Accepted, so that accepted-closed is never negative
		accepted := stats.AcceptedConns.Load()
		sendMetric(out, gauge, "nginx_process_connections", "Open connections of clients.", float64(accepted-closed),
			"state", "active")
		for _, state := range []string{"accepted", "handled"} {
			sendMetric(out, counter, "nginx_process_connections_total", "Connections of clients.", float64(accepted),
				"state", state)
		}
	}

	processOpts := collectors.ProcessCollectorOpts{Namespace: record.NginxMetricPrefix + "nginx"}
	collectors.NewProcessCollector(processOpts).Collect(out)
	sendMetric(out, gauge, "build_info", "The release of minato.", 1, "release", version.Release, "repository", "minato")

	// minato has no reloads. In the reload metrics, a change of the configuration's hash counts as one.
	config := s.currentConfigVersion()
	sendMetric(out, gauge, "config_hash", "Checksum of the rules and annotations of the class.", float64(config.hash))
	sendMetric(out, counter, "success", "Scrapes that have found a new config_hash.", float64(config.changeCount))
	sendMetric(out, gauge, "config_last_reload_successful_timestamp_seconds",
		"When a scrape first found this config_hash.", float64(config.changedAt.Unix()))
	sendMetric(out, gauge, "config_last_reload_successful", "0 while the proxy cannot listen; minato reloads nothing.",
		boolToFloat(s.server.listenState.Load().problem == ""))

	for name, status := range s.orphanStatuses() {
		orphanByType := map[string]bool{"no-service": status.noService, "no-endpoint": status.noEndpoint}
		for orphanType, isOrphan := range orphanByType {
			sendMetric(out, gauge, "orphan_ingress", "1 if a backend of the Ingress has no Service, or no ready endpoint.",
				boolToFloat(isOrphan), "namespace", name.Namespace, "ingress", name.Name, "type", orphanType)
		}
	}
}

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// classRules iterates over the rules of the class.
func (s classScrape) classRules(yield func(*table.Rule) bool) {
	for _, host := range s.plan.Hosts() {
		for _, rule := range host.AllRules() {
			if s.isSameClass(rule.ProxyConfig) && !yield(rule) {
				return
			}
		}
	}
}

func (s classScrape) isSameClass(cfg *model.ProxyConfig) bool {
	return cfg != nil && cfg.Class == s.class.Class
}

// currentConfigVersion hashes the rules and annotations of the class, and counts a change if the hash differs from that
// of the previous scrape.
func (s classScrape) currentConfigVersion() configVersion {
	hash := crc32.NewIEEE()
	for rule := range s.classRules {
		fmt.Fprintln(hash, rule.Host, rule)
	}
	for ingress := range s.snapshot.Ingresses() {
		if s.isSameClass(ingress.TakenOverConfig) && ingress.Unparsed != nil {
			fmt.Fprintln(hash, ingress.Name, ingress.Unparsed.Annotations)
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	config, ok := s.configByClass[s.class.Class]
	if !ok || config.hash != hash.Sum32() {
		config = configVersion{hash: hash.Sum32(), changeCount: config.changeCount + 1, changedAt: time.Now()}
		s.configByClass[s.class.Class] = config
	}
	return config
}

// orphanStatus records whether any backend of an Ingress lacks its Service, or has no ready endpoint.
type orphanStatus struct{ noService, noEndpoint bool }

// orphanStatuses checks the backends of each Ingress of the class, for the orphan_ingress metric.
func (s classScrape) orphanStatuses() map[model.IngressName]orphanStatus {
	statuses := map[model.IngressName]orphanStatus{}
	for rule := range s.classRules {
		for _, backend := range rule.Backends {
			if backend.Source.Name == "" {
				continue
			}

			status := statuses[backend.Source.ObjectName]
			svc := s.snapshot.Service(backend.Pool.Service)
			pool := s.plan.Pool(backend.Pool)
			switch {
			case svc == nil:
				status.noService = true
			case svc.ExternalName == "" && (pool == nil || len(pool.Backends) == 0):
				status.noEndpoint = true
			}
			statuses[backend.Source.ObjectName] = status
		}
	}
	return statuses
}

// collectCertificates sends the metrics for the certificate of each TLS host. The default certificate has the host "_".
func (s classScrape) collectCertificates(out chan<- prometheus.Metric) {
	defaultSecret := s.class.Flags.DefaultCertificate
	defaultCert := s.class.DefaultCertificate
	sendCertificateMetrics(out, "_", defaultSecret, defaultCert)

	for _, host := range s.plan.Hosts() {
		if host.TLS == nil || host.Name == "" || host.Passthrough != nil {
			continue
		}
		ingress := s.snapshot.Ingress(host.TLS.Source.ObjectName)
		if ingress == nil || !s.isSameClass(ingress.TakenOverConfig) {
			continue
		}

		secret, _ := model.ParseObjectName(host.TLS.Secret) // zero if the Ingress names no Secret
		// A host without a certificate of its own is reported with the default certificate and its Secret.
		cert := cmp.Or(host.TLS.Certificate, defaultCert)
		if cert == defaultCert {
			secret = defaultSecret
		}
		sendCertificateMetrics(out, host.Name, secret, cert)
	}
}

func sendCertificateMetrics(out chan<- prometheus.Metric, host string, secret model.ObjectName,
	cert *model.Certificate) {
	if cert == nil {
		return
	}
	leaf, err := x509.ParseCertificate(cert.Chain[0])
	if err != nil { // not expected, because package source has already parsed it
		return
	}

	labels := []string{
		"host", host,
		"namespace", secret.Namespace,
		"secret_name", secret.Name,
		"identifier", leaf.Issuer.SerialNumber + "-" + leaf.SerialNumber.String(),
	}
	sendMetric(out, prometheus.GaugeValue, "ssl_expire_time_seconds",
		"When the certificate of a host expires, as Unix time.", float64(leaf.NotAfter.Unix()), labels...)

	var organization string
	if len(leaf.Issuer.Organization) > 0 {
		organization = leaf.Issuer.Organization[0]
	}
	labels = append(labels,
		"issuer_common_name", leaf.Issuer.CommonName,
		"issuer_organization", organization,
		"serial_number", leaf.SerialNumber.String(),
		"public_key_algorithm", leaf.PublicKeyAlgorithm.String(),
	)
	sendMetric(out, prometheus.GaugeValue, "ssl_certificate_info", "The certificate of a host.", 1, labels...)
}

// countConn counts a new connection in the metrics of class, and wraps it so that its close is counted too. It returns
// conn unchanged if class is nil or has metrics disabled.
func (s *Server) countConn(conn net.Conn, class *model.ProxyConfig) net.Conn {
	socket, ok := conn.(connlimit.Socket)
	if !ok || class == nil || !class.Flags.Metrics.Enabled {
		return conn
	}

	stats := s.chain.Metrics.Classes.Get(class)
	stats.AcceptedConns.Add(1)
	return connlimit.WithCloseHook(socket, func() { stats.ClosedConns.Add(1) })
}
