package facts

import "minato/internal/model"

// The Prometheus Operator's kinds of monitors.
const (
	KindServiceMonitor = "ServiceMonitor"
	KindPodMonitor     = "PodMonitor"
)

// Monitor is a ServiceMonitor or a PodMonitor.
type Monitor struct {
	Ref        model.ObjectRef
	Selector   model.Selector
	Namespaces []string // where it looks for targets; nil means everywhere
	Endpoints  []MonitorEndpoint
	// Scrapers are the Prometheus servers that may use the monitor. It is empty if none is known.
	Scrapers []Scraper
}

// MonitorEndpoint is a port that a Monitor scrapes. At most one of the two ports is set.
type MonitorEndpoint struct {
	Field           string     // the path of the port's field
	ServicePortName string     // only in a ServiceMonitor
	ContainerPort   model.Port // has a name or a number
	RewritesAddress bool       // a relabeling may send the scrape elsewhere
}

// Scraper describes the pods of a Prometheus server. They may have more labels than these.
type Scraper struct {
	Ref    model.ObjectRef
	Labels map[string]string
}
