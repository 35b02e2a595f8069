package agent

import (
	"fmt"
	"strings"

	"minato/internal/source/kube"
	"minato/internal/statuswriter"
)

// WorkloadConfig has the flags that make the process an ordinary pod, which package workload runs. An agent ignores
// them.
type WorkloadConfig struct {
	Name         string // dns, ingress or controller; empty or "agent": the agent of a node
	IngressClass string
	IngressPods  statuswriter.IngressPods
	CreateCRDs   bool // of the pools
	ClaimQueries bool
	WatchPods    bool
}

// Components are the jobs that agents do. It is a flag.Value with text like "proxy,dns".
type Components struct{ Proxy, DNS, LoadBalancer, Ingress bool }

// AllComponents is what an agent does if nothing else is said.
var AllComponents = Components{Proxy: true, DNS: true, LoadBalancer: true, Ingress: true}

// component is a field of Components.
type component struct {
	name    string
	enabled *bool
}

// fields lists the components in the order that String writes.
func (c *Components) fields() []component {
	return []component{{"proxy", &c.Proxy}, {"dns", &c.DNS}, {"loadbalancer", &c.LoadBalancer}, {"ingress", &c.Ingress}}
}

// Set reads a list of names.
func (c *Components) Set(list string) error {
	*c = Components{}
	var known []string
	fields := c.fields()
	for _, n := range fields {
		known = append(known, n.name)
	}

next:
	for name := range strings.SplitSeq(list, ",") {
		for _, n := range fields {
			if n.name == strings.TrimSpace(name) {
				*n.enabled = true
				continue next
			}
		}
		return fmt.Errorf("unknown component %q; the components are %s", name, strings.Join(known, ", "))
	}
	return nil
}

func (c Components) String() string { return strings.Join(c.names(), ",") }

func (c Components) names() (names []string) {
	for _, n := range c.fields() {
		if *n.enabled {
			names = append(names, n.name)
		}
	}
	return names
}

// watchOptions are the objects that the components need.
func (c Components) watchOptions() kube.WatchOptions {
	return kube.WatchOptions{DNS: c.DNS, LoadBalancing: c.LoadBalancer, Ingresses: c.Ingress}
}
