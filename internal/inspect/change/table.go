package change

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/model/netpol"
)

// entrance is where requests arrive. Only rules at the same entrance compete for a request.
type entrance struct {
	proxy string // a class, a Gateway or Traefik
	port  string // a port or an entry point; empty if the rules apply to all
}

// precedence orders the rules that take a request. The highest wins; among equals, the files do not show the winner.
type precedence [6]int

// ruleTable holds the exposures of one cluster, as the rules by which its proxies route requests.
type ruleTable struct {
	cluster     *Cluster
	rules       []*exposure
	hosts       map[string]*hostRules
	regexpHosts map[string][]*exposure // by match.hostSuffix: one rule of each host
	addresses   map[string][]*exposure
}

// hostRules holds the rules that have the same host.
type hostRules struct {
	rules      []*exposure
	byPrefix   map[string][]*exposure // by match.pathPrefix
	signatures map[string]bool
	owned      map[entrance]bool // where requests for the host never fall back to a wildcard
}

func newRuleTable(cluster *Cluster) *ruleTable {
	t := &ruleTable{
		cluster:     cluster,
		rules:       listExposures(cluster),
		hosts:       map[string]*hostRules{},
		addresses:   map[string][]*exposure{},
		regexpHosts: map[string][]*exposure{},
	}

	// A URL has TLS if any port of its proxy has.
	hasTLS := map[[2]string]netpol.Tristate{}
	for _, e := range t.rules {
		if key := [2]string{e.entrance.proxy, e.address}; !e.isRedirect {
			hasTLS[key] = max(hasTLS[key], e.hasTLS)
		}
	}

	for _, e := range t.rules {
		e.hasTLS = hasTLS[[2]string{e.entrance.proxy, e.address}]
		e.matchKey = e.match.key()
		e.signature = fmt.Sprint(e.matchKey, e.entrance, e.rank, e.Protection, e.backends, e.hasTLS, e.servesPlainHTTP,
			e.isRedirect, e.ownsHost, e.hasOneLabelWildcard)
		if !e.isCanary {
			t.add(e)
		}
	}
	return t
}

func (t *ruleTable) add(e *exposure) {
	h := t.hosts[e.host]
	if h == nil {
		h = &hostRules{byPrefix: map[string][]*exposure{}, signatures: map[string]bool{}, owned: map[entrance]bool{}}
		t.hosts[e.host] = h
		if e.hostRegexp != nil {
			suffix := e.hostSuffix()
			t.regexpHosts[suffix] = append(t.regexpHosts[suffix], e)
		}
	}

	prefix := e.pathPrefix()
	h.byPrefix[prefix] = append(h.byPrefix[prefix], e)
	h.rules = append(h.rules, e)
	h.signatures[e.signature] = true
	h.owned[e.entrance] = h.owned[e.entrance] || e.ownsHost
	if !e.isRedirect {
		t.addresses[e.address] = append(t.addresses[e.address], e)
	}
}

func (t *ruleTable) rulesOf(host string) []*exposure {
	if h := t.hosts[host]; h != nil {
		return h.rules
	}
	return nil
}

// has reports whether the table has a rule that equals e, in whichever object.
func (t *ruleTable) has(e *exposure) bool {
	h := t.hosts[e.host]
	return h != nil && h.signatures[e.signature]
}

// hasAddress reports whether the table has a rule with the address and the entrance of e.
func (t *ruleTable) hasAddress(e *exposure) bool {
	return slices.ContainsFunc(t.addresses[e.address], func(o *exposure) bool { return o.entrance == e.entrance })
}

// coveringHosts returns the hosts of the rules that may take requests for a name, the most specific first.
func (t *ruleTable) coveringHosts(name string) (hosts []string) {
	hosts = []string{name}
	for _, domain, ok := strings.Cut(name, "."); ok; _, domain, ok = strings.Cut(domain, ".") {
		hosts = append(hosts, "*."+domain)
	}
	for start := range len(name) + 1 {
		for _, e := range t.regexpHosts[name[start:]] {
			if e.host != name && e.takesHost(name) {
				hosts = append(hosts, e.host)
			}
		}
	}

	hosts = slices.Compact(append(hosts, ""))
	return slices.DeleteFunc(hosts, func(host string) bool { return t.hosts[host] == nil })
}

// findCandidates returns the rules that take a URL if their conditions hold. hosts is the result of coveringHosts.
func (t *ruleTable) findCandidates(hosts []string, url request) (candidates []*exposure) {
	_, domain, _ := strings.Cut(url.host, ".")
	var owners []*hostRules
	for _, host := range hosts {
		h := t.hosts[host]
		isDistant := strings.HasPrefix(host, "*.") && host != "*."+domain
		for end := range len(url.path) + 1 {
			for _, e := range h.byPrefix[url.path[:end]] {
				isOwned := slices.ContainsFunc(owners, func(owner *hostRules) bool { return owner.owned[e.entrance] })
				if !isOwned && !(isDistant && e.hasOneLabelWildcard) && e.takesPath(url.path) {
					candidates = append(candidates, e)
				}
			}
		}

		if !isDistant {
			owners = append(owners, h)
		}
	}
	return candidates
}

// findWinners returns the candidates that may serve a request: those of the highest rank at each entrance.
func findWinners(candidates []*exposure, req request) (winners []*exposure) {
	highest := map[entrance]precedence{}
	for _, e := range candidates {
		if !e.takes(req) {
			continue
		}
		if best, exists := highest[e.entrance]; !exists || slices.Compare(e.rank[:], best[:]) >= 0 {
			highest[e.entrance] = e.rank
			winners = append(winners, e)
		}
	}
	return filter(winners, func(e *exposure) bool { return e.rank == highest[e.entrance] })
}

func filter[E *exposure | *ruleTable](all []E, keep func(E) bool) (kept []E) {
	for _, e := range all {
		if keep(e) {
			kept = append(kept, e)
		}
	}
	return kept
}

// prefer returns the items that pass a test, or all of them if none does.
func prefer[E *exposure | *ruleTable](all []E, isPreferred func(E) bool) []E {
	if preferred := filter(all, isPreferred); len(preferred) > 0 {
		return preferred
	}
	return all
}
