package report

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"minato/internal/text/plural"
)

// Overview describes a cluster's Service layer as seen through the API, whichever software implements it.
type Overview struct {
	Installed     bool               // minato's workloads exist, with or without pods
	Components    []ClusterComponent // proxy, DNS, load balancer and Ingress
	Faults        []Fault            // minato's workloads whose pods could not be created
	MissingValues []Fault            // Helm chart values that the user still has to set
	Warnings      []Fault            // problems of components that the cluster may or may not need
	// AdvertisedByCNI is true if the CNI plugin advertises load balancer addresses, so that minato need not.
	AdvertisedByCNI bool
}

// ClusterComponent says which software provides one component of the Service layer, such as DNS.
type ClusterComponent struct {
	Name     string   `json:"job"`
	Needed   bool     `json:"needed"`
	ServedBy []string `json:"servedBy"` // the programs that provide it and are ready
	Outages  []Fault  `json:"outages,omitempty"`
}

// Fault is something that does not work, and what to do about it.
type Fault struct {
	Text   string `json:"text"`
	Advice string `json:"advice,omitempty"`
}

// AddProvider records that provider serves the component.
func (c *ClusterComponent) AddProvider(provider string) {
	if !slices.Contains(c.ServedBy, provider) {
		c.ServedBy = append(c.ServedBy, provider)
	}
}

// AddOutage records an outage, and marks the component as needed.
func (c *ClusterComponent) AddOutage(text, advice string) {
	c.Needed = true
	c.Outages = append(c.Outages, Fault{Text: text, Advice: advice})
}

// Component returns the component with the given name, or nil.
func (o *Overview) Component(name string) *ClusterComponent {
	if i := slices.IndexFunc(o.Components, func(j ClusterComponent) bool { return j.Name == name }); i >= 0 {
		return &o.Components[i]
	}
	return nil
}

// AddAddressOutages records unreachable addresses and exhausted pools as outages of the load balancer component.
func (o *Overview) AddAddressOutages(addresses []Address, a Allocation) {
	var failed ClusterComponent
	// An address that no advertisement selects is unreachable too, unless the CNI plugin advertises it.
	unreachable := slices.DeleteFunc(slices.Clone(addresses), func(a Address) bool {
		return !a.IsUnreachable() && (!a.LacksAdvertisement || o.AdvertisedByCNI)
	})
	if len(unreachable) > 0 {
		first := unreachable[0]
		more := ""
		if len(unreachable) > 1 {
			more = fmt.Sprintf(" (and %d more)", len(unreachable)-1)
		}
		text := fmt.Sprintf("no node announces %s of %s%s: %s",
			first.Address, plural.List(first.Services, 2), more, first.Problem())
		failed.AddOutage(text, "`minato explain ADDRESS:PORT --from lan` says what to change")
	}

	if i := slices.IndexFunc(a.Pools, func(p Pool) bool { return p.Used >= p.Size && p.WaitingServices > 0 }); i >= 0 {
		p := a.Pools[i]
		failed.AddOutage(fmt.Sprintf("pool %s is full, and no IP can be allocated to %s, such as %s", p.Name,
			plural.Count(p.WaitingServices, "Service"), p.FirstWaitingService),
			"add addresses to a pool; the Events of the Service say which it needs")
	}

	if len(failed.Outages) == 0 {
		return
	}
	if o.Component(ComponentLoadBalancer) == nil {
		o.Components = append(o.Components, ClusterComponent{Name: ComponentLoadBalancer, ServedBy: []string{}})
	}

	component := o.Component(ComponentLoadBalancer)
	component.Needed = true
	component.Outages = append(component.Outages, failed.Outages...)
}

// State describes the component's health in a few words.
func (c ClusterComponent) State() string {
	switch {
	case len(c.Outages) > 0:
		return "not served"
	case len(c.ServedBy) > 0:
		return "ok"
	case !c.Needed:
		return "ok; not needed"
	}
	return "ok; served by software that minato does not know"
}

// WriteComponents prints an empty line and a table of the components. It prints nothing if there are none.
func WriteComponents(w io.Writer, components []ClusterComponent) error {
	if len(components) == 0 {
		return nil
	}
	t := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprintln(t, "\nCOMPONENT\tSERVED BY\tSTATE")
	for _, c := range components {
		fmt.Fprintf(t, "%s\t%s\t%s\n", c.Name, cmp.Or(strings.Join(c.ServedBy, ", "), "-"), c.State())
	}
	return t.Flush()
}
