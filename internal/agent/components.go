package agent

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/source/kube"
	"minato/internal/statuswriter"
)

// WorkloadConfig holds the flags for running as an ordinary pod; see package workload. A node agent ignores them.
type WorkloadConfig struct {
	Name               string // dns, ingress or controller; "" or "agent" selects the node agent
	IngressClass       string
	IngressPods        statuswriter.IngressPods
	CreateCRDs         bool // create the CRDs for address pools
	LabelForDNSService bool
	WatchPods          bool
}

// Components selects the components that an agent runs. It implements flag.Value, with values such as "proxy,dns".
type Components struct{ Proxy, DNS, LoadBalancer, Ingress bool }

// AllComponents enables every component, which is the default.
var AllComponents = Components{Proxy: true, DNS: true, LoadBalancer: true, Ingress: true}

// component pairs a field of Components with its name on the command line.
type component struct {
	name    string
	enabled *bool
}

// namedFields pairs each field with its command-line name, in the order used by String.
func (c *Components) namedFields() []component {
	return []component{
		{name: "proxy", enabled: &c.Proxy},
		{name: "dns", enabled: &c.DNS},
		{name: "loadbalancer", enabled: &c.LoadBalancer},
		{name: "ingress", enabled: &c.Ingress},
	}
}

// Set parses a comma-separated list of component names.
func (c *Components) Set(list string) error {
	*c = Components{}
	var known []string
	fields := c.namedFields()
	for _, field := range fields {
		known = append(known, field.name)
	}

	for name := range strings.SplitSeq(list, ",") {
		i := slices.Index(known, strings.TrimSpace(name))
		if i < 0 {
			return fmt.Errorf("unknown component %q; the components are %s", name, strings.Join(known, ", "))
		}
		*fields[i].enabled = true
	}
	return nil
}

func (c Components) String() string { return strings.Join(c.enabledNames(), ",") }

func (c Components) enabledNames() (names []string) {
	for _, n := range c.namedFields() {
		if *n.enabled {
			names = append(names, n.name)
		}
	}
	return names
}

// watchOptions selects the kinds of objects that the enabled components need.
func (c Components) watchOptions() kube.WatchOptions {
	return kube.WatchOptions{WatchDNS: c.DNS, WatchLoadBalancing: c.LoadBalancer, WatchIngresses: c.Ingress}
}
