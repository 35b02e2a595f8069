// Package ingress compiles the Ingresses of minato's class into ports of a route table. It has every habit of
// ingress-nginx that decides about routes, and writes the outcome into the rules as data. No configuration text is
// generated, so no Ingress can inject one. Package source/nginx reads the annotations.
//
// The rules are those of the Ingress API (k8s.io/api/networking/v1). Where the API leaves a choice, minato does what
// ingress-nginx does. First, the host is matched: by its name, then by a wildcard, which stands for exactly one label,
// then by rules without a host. Then the path is matched: exactly, then by the longest prefix of whole elements. If no
// path matches, the default backend of that host's Ingresses answers. The rules of other hosts are never tried.
//
// The files, in reading order:
//
//	ingress.go      finds the hosts that a change concerns, and builds the ports
//	host.go         compiles one host from its Ingresses
//	rule.go         compiles one path
//	nginxpath.go      the paths that ingress-nginx reads otherwise
//	nginxdiff.go       names the differences that remain
//	order.go        the order in which rules are tried
//	serverblock.go       the annotations that count for all Ingresses of a host
//	fallback.go     the paths without a rule
//	snippet.go      the snippets of a host and of a class
//	alias.go        the other names of a host
//	canary.go       lets an Ingress share the requests of another one
//	owner.go        the namespace that has a host
//	partition.go         keeps namespaces apart in the rules without a host
//	certificate.go  the certificate of a host
//	tls.go       client certificates, and TLS with backends
//	passthrough.go  the hosts whose backends terminate TLS themselves
//	protection.go   closes rules, and finds protected paths that others hide
//	report.go       the problems of an Ingress, for its owner
package ingress

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// The numbers of the two ports that all Ingresses share, wherever the proxy listens for them.
const (
	HTTPPort  uint16 = 80
	HTTPSPort uint16 = 443
)

// Ref returns the reference by which the table names an Ingress.
func Ref(n model.IngressName) table.ObjectRef { return table.ObjectRef{Kind: "Ingress", ObjectName: n} }

// Compiled has the hosts of all Ingresses. It is immutable. New and Next make one.
type Compiled struct {
	hosts            table.HostMap[*table.Host]
	claimsByHost     model.OrderedMap[string, *hostClaims] // by hostKey
	reportsByHost    model.OrderedMap[string, *hostReport] // the same
	servedCount      int                                   // number of Ingresses
	takenOverCounts  map[string]int                        // the same, by the class that was taken over
	passthroughCount int                                   // number of hosts with a Passthrough
}

// hostClaims are the Ingresses that name a host, the oldest first.
type hostClaims struct{ ingresses []*model.Ingress }

// HostChange is a host before and after a change; nil where it did not exist.
type HostChange struct{ Old, New *table.Host }

// New returns the result for no Ingresses.
func New() *Compiled {
	return &Compiled{
		takenOverCounts: map[string]int{},
		claimsByHost:    model.NewOrderedMap[string, *hostClaims](strings.Compare),
		reportsByHost:   model.NewOrderedMap[string, *hostReport](strings.Compare),
	}
}

// Next compiles the hosts of the changed Ingresses anew, and shares all others with c.
func (c *Compiled) Next(changes []model.IngressChange) (next *Compiled, hosts []HostChange) {
	if len(changes) == 0 {
		return c, nil
	}

	n := *c
	n.takenOverCounts = maps.Clone(c.takenOverCounts)
	for key := range n.updateClaims(changes) {
		pattern := patternForKey(key)
		change := HostChange{Old: n.hosts.Get(pattern)}
		if all := n.ingressesForHost(key); len(all) > 0 {
			var r *hostReport
			change.New, r = n.compileHost(key, all)
			change.New.DefaultCertificate = classCertificate(key, all)
			n.hosts, n.reportsByHost = n.hosts.With(pattern, change.New), n.reportsByHost.Set(key, r)
		} else {
			n.hosts, n.reportsByHost = n.hosts.Without(pattern), n.reportsByHost.Delete(key)
		}
		n.passthroughCount += countPassthrough(change.New) - countPassthrough(change.Old)
		hosts = append(hosts, change)
	}
	return &n, hosts
}

func (c *Compiled) compileHost(key string, all []*model.Ingress) (*table.Host, *hostReport) {
	h, r := c.compileVariant(key, all, false)
	slices.SortFunc(r.poolUses, poolUse.compareByIngress)
	if r.needsNativeVariant {
		second, _ := c.compileVariant(key, all, true)
		r.attachNativeVariant(h, second)
	}
	return h, r
}

func (c *Compiled) compileVariant(key string, all []*model.Ingress, ownReading bool) (*table.Host, *hostReport) {
	if key == "" {
		if groups := groupByNamespace(all); groups != nil {
			return compilePartitions(all, groups, ownReading)
		}
	}
	h := newHostBuilder(key)
	h.variant = ownReading
	h.addIngresses(all, c.ingressesForHost)
	return h.build(), h.hostReport
}

// updateClaims records which hosts the changed Ingresses name. It returns the keys of the hosts that may differ now.
func (c *Compiled) updateClaims(changes []model.IngressChange) (dirty map[string]bool) {
	dirty = map[string]bool{}
	for _, change := range changes {
		for key := range hostKeys(change.Old) {
			old := func(i *model.Ingress) bool { return i == change.Old }
			c.setClaims(key, slices.DeleteFunc(slices.Clone(c.ingressesForHost(key)), old))
			dirty[key] = true
		}

		for key := range hostKeys(change.New) {
			all := c.ingressesForHost(key)
			at := slices.IndexFunc(all, change.New.TakesPrecedence)
			if at < 0 {
				at = len(all)
			}
			c.setClaims(key, slices.Insert(slices.Clone(all), at, change.New))
			dirty[key] = true
		}

		c.adjustCounts(change.New, 1)
		c.adjustCounts(change.Old, -1)
	}

	for _, key := range slices.Collect(maps.Keys(dirty)) {
		for _, i := range c.ingressesForHost(key) {
			for _, alias := range aliasKeys(i, key) {
				dirty[alias] = true
			}
		}
	}
	return dirty
}

// ingressesForHost returns the Ingresses that name a host, the oldest first.
func (c *Compiled) ingressesForHost(key string) []*model.Ingress {
	if found, _ := c.claimsByHost.Get(key); found != nil {
		return found.ingresses
	}
	return nil
}

func (c *Compiled) setClaims(key string, all []*model.Ingress) {
	if len(all) == 0 {
		c.claimsByHost = c.claimsByHost.Delete(key)
	} else {
		c.claimsByHost = c.claimsByHost.Set(key, &hostClaims{all})
	}
}

// adjustCounts adds or subtracts an Ingress, which may be nil.
func (c *Compiled) adjustCounts(i *model.Ingress, by int) {
	if i == nil || !i.Served || i.Canary != nil {
		return
	}
	c.servedCount += by
	if i.TakenOverConfig != nil {
		c.takenOverCounts[i.TakenOverConfig.Class] += by
	}
}

// HasOnlyClass reports whether all Ingresses belong to one class that was taken over.
func (c *Compiled) HasOnlyClass(class string) bool { return c.takenOverCounts[class] == c.servedCount }

func countPassthrough(h *table.Host) int {
	if h != nil && h.Passthrough != nil {
		return 1
	}
	return 0
}

// Empty reports whether there is nothing to serve: no Ingress of minato's class.
func (c *Compiled) Empty() bool { return c.servedCount == 0 }

// Hosts returns the hosts, which are the same at both ports.
func (c *Compiled) Hosts() table.HostMap[*table.Host] { return c.hosts }

// AddPorts returns t with the two ports of the Ingresses. Both have one listener for every name, because only the Host
// header decides about the route. The default certificate, the class of the ports and the class whose probes they
// answer may be nil.
func (c *Compiled) AddPorts(t table.Table, defaultCertificate *model.Certificate,
	class, probed *model.ProxyConfig) table.Table {
	if class != nil {
		defaultCertificate = cmp.Or(class.DefaultCertificate, defaultCertificate)
	}

	var listeners table.HostMap[*table.Listener]
	listeners = listeners.With(table.HostPattern{}, &table.Listener{Certificate: defaultCertificate, Hosts: c.hosts})
	plain := table.Port{
		Number:     HTTPPort,
		Listeners:  listeners,
		Controller: class,
		Fallback:   classFallback(class),
		HealthRule: healthRule(probed),
	}

	secure := plain
	secure.Number = HTTPSPort
	secure.TLS = true
	secure.HasPassthrough = c.passthroughCount > 0
	secure.HTTP3 = class.HTTP3Enabled()
	return t.With(&plain).With(&secure)
}

// hostKey returns the key of a host. The key of the wildcard "*.example.com" is ".example.com", which is never the name
// of a host.
func hostKey(host string) string { return strings.TrimPrefix(host, "*") }

// patternForKey is the reverse of hostKey.
func patternForKey(key string) table.HostPattern {
	if strings.HasPrefix(key, ".") {
		return table.HostPattern{Name: "*" + key}
	}
	return table.HostPattern{Name: key}
}

// hostKeys returns the keys of all hosts that an Ingress names.
func hostKeys(i *model.Ingress) map[string]bool {
	keys := map[string]bool{}
	if i == nil || !i.Served {
		return keys
	}

	for _, r := range i.Rules {
		keys[hostKey(r.Host)] = true
	}

	for _, t := range i.TLS {
		for _, h := range t.Hosts {
			keys[hostKey(h)] = true
		}
	}

	if len(i.Rules) == 0 && i.DefaultBackend != nil {
		keys[""] = true
	}
	return keys
}
