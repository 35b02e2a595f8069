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

// Rule says which upstreams are asked about the names in a zone: "." for all names, or a stub domain such as
// "corp.example". It is a `forward` line of a Corefile.
type Rule struct {
	ServerZone      string // zone of its server block; "": the one of all names
	Zone            string
	Except          []string         // zones in Zone to which this does not apply
	Upstreams       []netip.AddrPort // in order of preference
	ResolvConf      string           // file with more upstreams; may be empty
	ResolvConfIndex int              // index in Upstreams before which those of the file belong
	AllowLoop       bool             // an upstream may be this server, or ask it: that is not taken for a loop

	ForceTCP   bool                         // asked over TCP only
	PreferUDP  bool                         // asked over UDP first, even if the client has asked over TCP
	TLS        map[netip.AddrPort]TLSConfig // the upstreams that are asked over TLS only
	SourceAddr netip.Addr                   // of questions; zero: the kernel chooses
	ConnReuse  ConnReuse

	Policy  Policy
	Retries RetryConfig // for all policies but Fastest
	// MaxConcurrent limits the different questions in progress; more get REFUSED. 0: the limit is 1000, and more get
	// SERVFAIL.
	MaxConcurrent int

	NextRcodes   []int // response codes after which the next Rule of the server block is asked
	NextOnNoData bool  // the same after an answer without records

	Cache *CacheConfig // of its server block; nil: the cache of a server without a Corefile
}

// String names the zone in messages.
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

// effectiveZone is the narrower one of the rule's zone and that of its server block, fully qualified.
func (r *Rule) effectiveZone() string {
	zone, server := dns.Fqdn(r.Zone), dns.Fqdn(r.ServerZone)
	if dns.IsSubDomain(zone, server) {
		return server
	}
	return zone
}

// appliesTo reports whether the rule applies to a fully qualified name. As with CoreDNS, Except never holds for the
// zone's own name.
func (r *Rule) appliesTo(name string) bool {
	zone := dns.Fqdn(r.Zone)
	return strings.EqualFold(zone, name) || (dns.IsSubDomain(zone, name) && !inZones(name, r.Except))
}

// shouldTryNext reports whether the next Rule is asked after an answer.
func (r *Rule) shouldTryNext(a *Answer) bool {
	return slices.Contains(r.NextRcodes, a.Rcode) || (r.NextOnNoData && a.Rcode == dns.RcodeSuccess && a.Answers == 0)
}

func inZones(name string, zones []string) bool {
	return slices.ContainsFunc(zones, func(zone string) bool { return dns.IsSubDomain(dns.Fqdn(zone), name) })
}

// Policy says in which order upstreams are asked.
type Policy uint8

// Fastest treats the upstreams as equals: it prefers those that answer quickly, and asks the next one too if one is
// slow or reports an error. The others are the policies of CoreDNS, which ask one upstream at a time.
const (
	Fastest    Policy = iota
	Sequential        // in the order given
	RoundRobin
	Random
)

// RetryConfig says when the next upstream is asked, and when an upstream is skipped. The zero value has CoreDNS's
// defaults.
type RetryConfig struct {
	Timeout        time.Duration // for one answer; 0: 2 seconds
	MaxAttempts    int           // without an answer, for one question; 0: two for each upstream; negative: no limit
	FailoverRcodes []int         // response codes after which the next upstream is asked

	MaxFails            int           // an upstream is skipped after more failed health checks; 0: 2; negative: never
	FailFast            bool          // if all are skipped, the question fails; otherwise a random one is asked
	HealthCheckInterval time.Duration // pause between health checks; 0: half a second
	HealthCheckDomain   string        // name that health checks ask for; "": the root
	HealthCheckNoRec    bool          // health checks do not ask for recursion
}

// ConnReuse limits the connections over TCP and TLS that are kept for the next question.
type ConnReuse struct {
	IdleTimeout time.Duration // 0: 10 seconds; negative: none is kept
	MaxAge      time.Duration // 0: no limit
	MaxIdle     int           // for each upstream; 0: 8
}

// TLSConfig has the settings for an upstream that is asked over TLS (RFC 7858).
type TLSConfig struct {
	ServerName   string            // in its certificate; "": its address
	RootCAs      *x509.CertPool    // certificate authorities; nil: those that the machine trusts
	Certificates []tls.Certificate // of this client
}
