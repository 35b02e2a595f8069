package forward

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// Rule selects the upstreams for the names in a zone, which is "." for all names, or a stub domain such as
// "corp.example". It corresponds to a forward directive in a Corefile.
type Rule struct {
	ServerZone      string // zone of the server block; empty means the root zone
	Zone            string
	Except          []string         // subzones of Zone to which the rule does not apply
	Upstreams       []netip.AddrPort // in order of preference
	ResolvConf      string           // optional path of a file that lists more upstreams
	ResolvConfIndex int              // position in Upstreams at which the file's upstreams are inserted
	AllowLoop       bool             // allow upstreams that are this server, or that forward back to it

	ForceTCP   bool                         // use only TCP
	PreferUDP  bool                         // try UDP first, even if the client used TCP
	TLS        map[netip.AddrPort]TLSConfig // upstreams that are queried only over TLS
	SourceAddr netip.Addr                   // source address of queries; if zero, the kernel chooses
	ConnReuse  ConnReuse

	Policy  Policy
	Retries RetryConfig // applies to all policies except Fastest
	// MaxConcurrent limits the number of distinct queries in flight, and further queries get REFUSED. If it is 0, the
	// limit is 1000, and further queries get SERVFAIL.
	MaxConcurrent int

	NextRcodes   []int // response codes that pass the query on to the next Rule in the server block
	NextOnNoData bool  // a NODATA answer passes the query on too

	Cache *CacheConfig // cache of the server block; nil selects the defaults for a server without a Corefile
}

// String describes the rule's zone for log and error messages.
func (r Rule) String() string {
	zone := r.Zone
	if zone == "." {
		zone = cmp.Or(r.ServerZone, ".")
	}
	if zone == "." {
		return "all other names"
	}
	return strings.TrimSuffix(zone, ".")
}

// effectiveZone returns the more specific of the rule's zone and its server block's zone, fully qualified.
func (r *Rule) effectiveZone() string {
	zone, server := dns.Fqdn(r.Zone), dns.Fqdn(r.ServerZone)
	if dns.IsSubDomain(zone, server) {
		return server
	}
	return zone
}

// appliesTo reports whether the rule covers a fully qualified name. As in CoreDNS, a name equal to r.Zone always
// matches, even if r.Except covers it.
func (r *Rule) appliesTo(name string) bool {
	zone := dns.Fqdn(r.Zone)
	if strings.EqualFold(zone, name) {
		return true
	}
	return dns.IsSubDomain(zone, name) && !inZones(name, r.Except)
}

// shouldTryNext reports whether this answer passes the query on to the next Rule.
func (r *Rule) shouldTryNext(answer *Answer) bool {
	noData := answer.Rcode == dns.RcodeSuccess && answer.Answers == 0
	return slices.Contains(r.NextRcodes, answer.Rcode) || (r.NextOnNoData && noData)
}

func inZones(name string, zones []string) bool {
	return slices.ContainsFunc(zones, func(zone string) bool { return dns.IsSubDomain(dns.Fqdn(zone), name) })
}

// Policy selects the order in which upstreams are queried.
type Policy uint8

// Fastest treats the upstreams as interchangeable. It prefers those that answer quickly, and also queries the next one
// when an upstream is slow or returns an error. The other policies come from CoreDNS, and query one upstream at a time.
const (
	Fastest    Policy = iota
	Sequential        // in the configured order
	RoundRobin
	Random
)

// RetryConfig controls when a query moves on to the next upstream, and when an upstream is skipped as unhealthy. The
// zero value selects CoreDNS's defaults.
type RetryConfig struct {
	// Timeout limits the wait for one reply. The default is 2 seconds.
	Timeout time.Duration
	// MaxAttempts limits the failed attempts for one query. The default is two per upstream; negative means no limit.
	MaxAttempts int
	// FailoverRcodes lists the response codes after which the next upstream is tried.
	FailoverRcodes []int

	// MaxFails is how many health checks an upstream may fail without being skipped. The default is 2; negative disables
	// health checks.
	MaxFails int
	// FailFast makes a query fail when all upstreams are unhealthy. Otherwise a random one is tried.
	FailFast bool

	HealthCheckInterval    time.Duration // the default is 500 ms
	HealthCheckDomain      string        // name that health checks query; the default is the root
	HealthCheckNoRecursion bool          // send health checks without the RD (recursion desired) flag
}

// ConnReuse limits the idle TCP and TLS connections that are kept for later queries.
type ConnReuse struct {
	IdleTimeout time.Duration // the default is 10 seconds; negative disables reuse
	MaxAge      time.Duration // 0 means no limit
	MaxIdle     int           // per upstream; the default is 8
}

// TLSConfig holds the settings for an upstream that uses DNS over TLS (RFC 7858).
type TLSConfig struct {
	ServerName   string            // name expected in the upstream's certificate; the default is its IP address
	RootCAs      *x509.CertPool    // if nil, the system's certificate authorities are used
	Certificates []tls.Certificate // client certificates
}
