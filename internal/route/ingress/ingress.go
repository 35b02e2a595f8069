// Package ingress compiles the Ingresses of minato's classes into ports of a route table. It implements the routing
// behavior of ingress-nginx, and writes the outcome into the rules as data. It generates no configuration text, so an
// Ingress cannot inject any. Package source/nginx parses the annotations.
//
// Matching follows the Ingress API (k8s.io/api/networking/v1). Where the API leaves a choice, minato does what
// ingress-nginx does. The host is matched first: by name, then by a wildcard for exactly one label, then by rules
// without a host. The path is matched next: exactly, then by the longest prefix of whole segments. If no path matches,
// the default backend of that host's Ingresses answers. The rules of other hosts are never tried.
//
// The files, in reading order:
//
//	ingress.go      finds the hosts that a change affects, and builds the ports
//	host.go         compiles one host from its Ingresses
//	rule.go         compiles one path (redirect.go: rules that only redirect)
//	nginxpath.go    paths that ingress-nginx interprets differently
//	nginxdiff.go    reports the remaining differences from ingress-nginx
//	order.go        the order in which rules are tried
//	serverblock.go  annotations that apply to all Ingresses of a host
//	fallback.go     default backends for paths without a rule
//	snippet.go      server snippets of a host and of a class
//	alias.go        server-alias
//	canary.go       splits requests between a main Ingress and its canary
//	owner.go        decides which namespace owns a host
//	partition.go    isolates the namespaces that have rules without a host
//	certificate.go  chooses the certificate of a host
//	tls.go          client certificates, and TLS to backends
//	passthrough.go  hosts whose backends terminate TLS themselves
//	protection.go   rules that fail closed, and protected paths that others hide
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

// The route table always uses these port numbers for Ingresses, even if the proxy listens on other ports.
const (
	HTTPPort  uint16 = 80
	HTTPSPort uint16 = 443
)

// Ref returns the reference that identifies an Ingress in the route table.
func Ref(name model.IngressName) table.ObjectRef {
	return table.ObjectRef{Kind: "Ingress", ObjectName: name}
}

// Compiled holds the compiled hosts of all Ingresses. It is immutable; create one with New and update it with Next.
type Compiled struct {
	hosts              table.HostMap[*table.Host]
	claimsByHost       model.OrderedMap[string, *hostClaims] // keyed by hostKey
	reportsByHost      model.OrderedMap[string, *hostReport] // keyed by hostKey
	servedIngressCount int                                   // not counting canaries
	servedCountByClass map[string]int                        // only for classes taken over from ingress-nginx
	passthroughCount   int                                   // number of hosts with TLS passthrough
}

// hostClaims lists the Ingresses that name a host, oldest first.
type hostClaims struct{ ingresses []*model.Ingress }

// HostChange is a host before and after a change. Old is nil for an added host, and New is nil for a removed one.
type HostChange struct{ Old, New *table.Host }

// New returns a Compiled without any Ingresses.
func New() *Compiled {
	return &Compiled{
		servedCountByClass: map[string]int{},
		claimsByHost:       model.NewOrderedMap[string, *hostClaims](strings.Compare),
		reportsByHost:      model.NewOrderedMap[string, *hostReport](strings.Compare),
	}
}

// Next recompiles the hosts of the changed Ingresses. The result shares all other hosts with c.
func (c *Compiled) Next(changes []model.IngressChange) (*Compiled, []HostChange) {
	if len(changes) == 0 {
		return c, nil
	}

	next := *c
	next.servedCountByClass = maps.Clone(c.servedCountByClass)
	dirty := next.updateClaims(changes)

	var hosts []HostChange
	for key := range dirty {
		change := next.updateHost(key)
		next.passthroughCount += countPassthrough(change.New) - countPassthrough(change.Old)
		hosts = append(hosts, change)
	}
	return &next, hosts
}

// updateHost recompiles one host, or removes it if no Ingress names it any more.
func (c *Compiled) updateHost(key string) HostChange {
	pattern := patternForKey(key)
	old := c.hosts.Get(pattern)

	ingresses := c.ingressesForHost(key)
	if len(ingresses) == 0 {
		c.hosts = c.hosts.Without(pattern)
		c.reportsByHost = c.reportsByHost.Delete(key)
		return HostChange{Old: old}
	}

	host, report := c.compileHost(key, ingresses)
	host.DefaultCertificate = classCertificate(key, ingresses)
	c.hosts = c.hosts.With(pattern, host)
	c.reportsByHost = c.reportsByHost.Set(key, report)
	return HostChange{Old: old, New: host}
}

// compileHost compiles a host from the Ingresses that name it. If that applied a path quirk of ingress-nginx, the host
// is compiled a second time without the quirks; see pathVariant.
func (c *Compiled) compileHost(key string, ingresses []*model.Ingress) (*table.Host, *hostReport) {
	host, report := c.compileVariant(key, ingresses, variantNginx)
	slices.SortFunc(report.poolUses, poolUse.compareByIngress)

	if report.needsNativeVariant {
		native, _ := c.compileVariant(key, ingresses, variantNative)
		report.attachNativeVariant(host, native)
	}
	return host, report
}

// compileVariant compiles a host either with or without the path quirks of ingress-nginx.
func (c *Compiled) compileVariant(
	key string, ingresses []*model.Ingress, variant pathVariant,
) (*table.Host, *hostReport) {
	if key == "" {
		if groups := groupByNamespace(ingresses); groups != nil {
			return compilePartitions(ingresses, groups, variant)
		}
	}

	h := newHostBuilder(key)
	h.variant = variant
	h.addIngresses(ingresses, c.ingressesForHost)
	return h.build(), h.hostReport
}

// updateClaims records which hosts the changed Ingresses name. It returns the keys of the hosts to recompile.
func (c *Compiled) updateClaims(changes []model.IngressChange) map[string]bool {
	dirty := map[string]bool{}
	for _, change := range changes {
		for key := range hostKeys(change.Old) {
			c.removeClaim(key, change.Old)
			dirty[key] = true
		}
		for key := range hostKeys(change.New) {
			c.addClaim(key, change.New)
			dirty[key] = true
		}

		c.adjustCounts(change.New, 1)
		c.adjustCounts(change.Old, -1)
	}

	// A server-alias copies the rules of its main host. So recompile the aliases of each changed host too.
	for _, key := range slices.Collect(maps.Keys(dirty)) {
		for _, ing := range c.ingressesForHost(key) {
			for _, alias := range aliasKeys(ing, key) {
				dirty[alias] = true
			}
		}
	}
	return dirty
}

// ingressesForHost returns the Ingresses that name a host, oldest first.
func (c *Compiled) ingressesForHost(key string) []*model.Ingress {
	if claims, _ := c.claimsByHost.Get(key); claims != nil {
		return claims.ingresses
	}
	return nil
}

// addClaim inserts ing into the Ingresses of a host, in order of precedence.
func (c *Compiled) addClaim(key string, ing *model.Ingress) {
	ingresses := c.ingressesForHost(key)
	pos := slices.IndexFunc(ingresses, ing.TakesPrecedence)
	if pos < 0 {
		pos = len(ingresses)
	}
	c.setClaims(key, slices.Insert(slices.Clone(ingresses), pos, ing))
}

func (c *Compiled) removeClaim(key string, ing *model.Ingress) {
	ingresses := slices.Clone(c.ingressesForHost(key))
	ingresses = slices.DeleteFunc(ingresses, func(other *model.Ingress) bool { return other == ing })
	c.setClaims(key, ingresses)
}

func (c *Compiled) setClaims(key string, ingresses []*model.Ingress) {
	if len(ingresses) == 0 {
		c.claimsByHost = c.claimsByHost.Delete(key)
	} else {
		c.claimsByHost = c.claimsByHost.Set(key, &hostClaims{ingresses})
	}
}

// adjustCounts adds delta to the counts of served Ingresses, unless ing is nil, unserved or a canary.
func (c *Compiled) adjustCounts(ing *model.Ingress, delta int) {
	if ing == nil || !ing.Served || isCanary(ing) {
		return
	}
	c.servedIngressCount += delta
	if ing.TakenOverConfig != nil {
		c.servedCountByClass[ing.TakenOverConfig.Class] += delta
	}
}

// HasOnlyClass reports whether all served Ingresses belong to class. It works only for a class taken over from
// ingress-nginx.
func (c *Compiled) HasOnlyClass(class string) bool {
	return c.servedCountByClass[class] == c.servedIngressCount
}

func countPassthrough(host *table.Host) int {
	if host != nil && host.Passthrough != nil {
		return 1
	}
	return 0
}

// Empty reports whether there is no Ingress to serve.
func (c *Compiled) Empty() bool { return c.servedIngressCount == 0 }

// Hosts returns the compiled hosts, which are the same on both ports.
func (c *Compiled) Hosts() table.HostMap[*table.Host] { return c.hosts }

// AddPorts returns t with the HTTP and HTTPS ports for Ingresses. Both have a single listener for all names, because
// only the Host header selects the route.
//
// class provides the settings of the ports, and healthClass is the class whose health probes they answer. Both may be
// nil, and so may defaultCertificate.
func (c *Compiled) AddPorts(
	t table.Table, defaultCertificate *model.Certificate, class, healthClass *model.ProxyConfig,
) table.Table {
	if class != nil {
		defaultCertificate = cmp.Or(class.DefaultCertificate, defaultCertificate)
	}

	var listeners table.HostMap[*table.Listener]
	listeners = listeners.With(table.HostPattern{}, &table.Listener{Certificate: defaultCertificate, Hosts: c.hosts})
	httpPort := table.Port{
		Number:      HTTPPort,
		Listeners:   listeners,
		ProxyConfig: class,
		Fallback:    classDefaultBackendRule(class),
		HealthRule:  healthRule(healthClass),
	}

	httpsPort := httpPort
	httpsPort.Number = HTTPSPort
	httpsPort.TLS = true
	httpsPort.HasPassthrough = c.passthroughCount > 0
	httpsPort.HTTP3 = class.HTTP3Enabled()
	return t.With(&httpPort).With(&httpsPort)
}

// hostKey returns the map key for a host. The key of the wildcard "*.example.com" is ".example.com", which is never a
// valid host name. Rules without a host have the key "".
func hostKey(host string) string { return strings.TrimPrefix(host, "*") }

// patternForKey is the inverse of hostKey.
func patternForKey(key string) table.HostPattern {
	if strings.HasPrefix(key, ".") {
		return table.HostPattern{Name: "*" + key}
	}
	return table.HostPattern{Name: key}
}

// hostKeys returns the keys of all hosts that a served Ingress names in its rules or in spec.tls. ing may be nil.
func hostKeys(ing *model.Ingress) map[string]bool {
	keys := map[string]bool{}
	if ing == nil || !ing.Served {
		return keys
	}

	for _, rule := range ing.Rules {
		keys[hostKey(rule.Host)] = true
	}
	for _, entry := range ing.TLS {
		for _, host := range entry.Hosts {
			keys[hostKey(host)] = true
		}
	}
	if len(ing.Rules) == 0 && ing.DefaultBackend != nil { // a default backend without rules applies to every host
		keys[""] = true
	}
	return keys
}
