package coredns

import (
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/corefile"
	"minato/test/kit/dnstest"
)

// forwardCases are the lines of a server block, where "; " is a new line, and the steps of a client.
//
// ONE and TWO are upstreams. The first label of a name tells ONE how to answer (see scriptedAnswer), and TWO has an
// address for every name. NONE knows no name, and nothing listens at OFF. A step is a name below example, or "tcp:" and
// such a name, a pause, or a label that ONE obeys from then on ("=fail").
var forwardCases = map[string][2]string{
	"sequential, slow":        {"forward . ONE NONE {; policy sequential; }", "slow.a slow.b slow.c slow.d"},
	"sequential, error codes": {"forward . ONE TWO {; policy sequential; }", "fail refused none a"},
	"sequential, silent":      {"forward . ONE TWO {; policy sequential; read_timeout 1s; }", "silent a"},
	"sequential, off":         {"forward . OFF ONE TWO {; policy sequential; }", "a b"},
	"two options on one line": {"forward . ONE TWO {; max_fails 3 policy sequential; }", "fail a"},
	"round_robin":             {"forward . ONE TWO NONE {; policy round_robin; }", "slow.a slow.b slow.c slow.d slow.e"},
	"failover": {
		"forward . ONE TWO {; policy sequential; failover servfail NXDOMAIN; }", "fail none refused"},
	"failover of all": {
		"forward . NONE ONE {; policy sequential; failover NXDOMAIN REFUSED; }", "refused none a"},
	"max_connect_attempts": {"forward . OFF ONE {; policy sequential; max_connect_attempts 1; max_fails 0; }", "a b"},
	"two attempts":         {"forward . ONE {; read_timeout 500ms; }", "silent"},
	"skipped when unhealthy": {
		"forward . OFF ONE {; policy sequential; max_connect_attempts 1; health_check 10ms; }", "a 1s b"},
	"failfast": {
		"forward . ONE {; failfast_all_unhealthy_upstreams; max_fails 1; read_timeout 200ms; health_check 1ms; }",
		"=silent a 3s b"},
	"next": {
		"forward . ONE {; next NXDOMAIN SERVFAIL; }; forward . TWO", "none fail refused empty a"},
	"next of the last": {"forward . ONE {; next NXDOMAIN; }", "none"},
	"next, other zones": {
		"forward . ONE {; next NXDOMAIN; }; forward a.example NONE; forward b.example TWO", "none.a none.b none.c"},
	"next, no answer": {"forward . OFF {; next SERVFAIL; }; forward . TWO", "a"},
	"next_on_nodata":  {"forward . ONE {; next_on_nodata; }; forward . TWO", "empty none alias a"},
	"except": {
		"forward a.example ONE {; except a.example; }; forward . TWO {; except b.example; }", "a x.a b x.b c"},
	"the client's transport": {"forward . ONE", "a tcp:b"},
	"prefer_udp":             {"forward . ONE {; prefer_udp; }", "a tcp:b"},
	"force_tcp": {
		"forward . ONE {; force_tcp; prefer_udp; expire 1s; max_age 1m; max_idle_conns 2; }", "a tcp:b"},
	"source_address":          {"forward . ONE {; source_address 127.0.0.7; }", "a tcp:b"},
	"no cache":                {"forward . ONE", everyKindTwice},
	"cache":                   {"cache; forward . ONE", everyKindTwice},
	"cache 30":                {"forward . ONE; cache 30", everyKindTwice},
	"cache limits":            {"cache {; success 9000 100 50; denial 9000 20 10; }; forward . ONE", everyKindTwice},
	"cache without a minimum": {"cache {; success 9000 100 0; }; forward . ONE", "zero zero"},
	"cache of a zone":         {"cache 30 a.example; forward . ONE", "x.a x.a x.b x.b"},
	"disable denial":          {"cache 30 {; disable denial; }; forward . ONE", everyKindTwice},
	"disable success of a zone": {
		"cache 30 {; disable success a.example; disable success b.example; }; forward . ONE",
		"x.a x.a x.b x.b none.b none.b"},
	"servfail 0":              {"cache {; servfail 0; }; forward . ONE", "fail fail"},
	"servfail without answer": {"cache {; servfail 1m; }; forward . ONE {; read_timeout 200ms; }", "silent silent"},
	"keepttl":                 {"cache 30 {; keepttl; }; forward . ONE", "a 1100ms a"},
	"no serve_stale":          {"cache 1; forward . ONE", "a 1100ms =fail a"},
	"serve_stale":             {"cache 2 {; serve_stale; }; " + overUDP, "a 2100ms a 500ms a"},
	"serve_stale, failing": {
		"cache 1 {; serve_stale 1h immediate 7s 1m; }; " + overUDP, "a 1100ms =fail a 300ms a"},
	"serve_stale verify": {
		"cache 1 {; serve_stale 1h verify; }; forward . ONE", "a 1100ms a 1100ms =fail a =none a"},
	"serve_stale, too old": {"cache 1 {; serve_stale 1s verify; }; forward . ONE", "a 2100ms =fail a"},
	"prefer_positive": {
		"cache 1 {; serve_stale 1h verify; serve_stale_policy prefer_positive; }; forward . ONE", "a 1100ms =none a"},
	"prefetch":            {"cache 10 {; prefetch 2 1m 90%; }; " + overUDP, "a 1100ms a 200ms a 300ms"},
	"no prefetch":         {"cache 10; forward . ONE", "a 1100ms a a 300ms"},
	"cache of hosts":      {"cache 30; hosts {; 192.0.2.9 a.example; }", "a"},
	"cache of a template": {`cache; template IN A {; answer "{{ .Name }} 1 IN A 192.0.2.9"; }`, "a"},
}

// overUDP hides that CoreDNS renews answers over TCP, and minato over UDP.
const overUDP = "forward . ONE {; prefer_udp; }"

const everyKindTwice = "a a zero zero none none bare bare empty empty blank blank alias alias lost lost " +
	"referral referral fail fail refused refused"

// scripted are the upstreams of one server, and the questions that they have received.
type scripted struct {
	mu    sync.Mutex
	label string // that ONE obeys instead of the name's
	seen  []string
}

func (s *scripted) start(t *testing.T, who string) string {
	return dnstest.Start(t, func(w mdns.ResponseWriter, q *mdns.Msg) {
		label, _, _ := strings.Cut(name(q), ".")
		s.mu.Lock()
		if qtype(q) == mdns.TypeA { // not a health check or a probe for loops
			from, _, _ := net.SplitHostPort(w.RemoteAddr().String())
			s.seen = append(s.seen, fmt.Sprintf("%s is asked for %s over %s from %s", who, name(q),
				w.RemoteAddr().Network(), from))
		}
		if s.label != "" {
			label = s.label
		}
		serial := len(s.seen)
		s.mu.Unlock()
		label = map[string]string{"ONE": label, "NONE": "none"}[who]
		if label != "silent" {
			w.WriteMsg(scriptedAnswer(q, label, serial))
		}
	}).Addr.String()
}

// scriptedAnswer has the serial number of the question in its records, which shows whether a reply is from a cache.
func scriptedAnswer(q *mdns.Msg, label string, serial int) *mdns.Msg {
	m := new(mdns.Msg).SetReply(q)
	m.Authoritative = true
	soa := []mdns.RR{record(fmt.Sprintf("example. 4000 IN SOA ns.example. admin.example. %d 1 1 1 300", serial))}
	alias := []mdns.RR{record(fmt.Sprintf("%s 600 IN CNAME n%d.example.", q.Question[0].Name, serial))}
	address := func(ttl int) []mdns.RR {
		return []mdns.RR{record(fmt.Sprintf("%s %d IN A 192.0.2.%d", q.Question[0].Name, ttl, serial))}
	}
	switch label {
	case "none":
		m.Rcode, m.Ns = mdns.RcodeNameError, soa
	case "bare":
		m.Rcode = mdns.RcodeNameError
	case "lost":
		m.Rcode, m.Answer, m.Ns = mdns.RcodeNameError, alias, soa
	case "empty":
		m.Ns = soa
	case "blank":
	case "alias":
		m.Answer = alias
	case "referral":
		m.Ns = []mdns.RR{record(fmt.Sprintf("example. 600 IN NS n%d.example.", serial))}
	case "fail":
		m.Rcode, m.Authoritative = mdns.RcodeServerFailure, false
	case "refused":
		m.Rcode = mdns.RcodeRefused
	case "zero":
		m.Answer = address(0)
	case "slow":
		time.Sleep(100 * time.Millisecond)
		fallthrough
	default:
		m.Answer = address(5000)
	}
	return m
}

// trace takes the steps with a server, and returns its replies and the questions of its upstreams.
func trace(t *testing.T, lines, steps string, start func(*testing.T, string) string) (out []string) {
	var s scripted
	text := strings.NewReplacer("NONE", s.start(t, "NONE"), "ONE", s.start(t, "ONE"), "TWO", s.start(t, "TWO"),
		"OFF", dnstest.Dead().Addr.String(), "; ", "\n ").Replace(lines)
	at, known := start(t, ". {\n "+text+"\n}"), map[string]bool{}
	for step := range strings.FieldsSeq(steps) {
		if pause, err := time.ParseDuration(step); err == nil {
			time.Sleep(pause)
			continue
		}
		if label, ok := strings.CutPrefix(step, "="); ok {
			s.mu.Lock()
			s.label = label
			s.mu.Unlock()
			continue
		}
		network := "udp"
		if rest, ok := strings.CutPrefix(step, "tcp:"); ok {
			network, step = "tcp", rest
		}
		m := dnstest.Exchange(t, network, at, dnstest.Question(step+".example.", mdns.TypeA))
		line := fmt.Sprintf("%s: %s, authoritative: %t", step, mdns.RcodeToString[m.Rcode], m.Authoritative)
		for _, rr := range slices.Concat(m.Answer, m.Ns) {
			ttl := fmt.Sprint(rr.Header().Ttl)
			rr.Header().Ttl = 0
			if known[rr.String()] && !strings.Contains(lines, "keepttl") && !strings.Contains(lines, "serve_stale") {
				ttl = "what is left"
			}
			known[rr.String()] = true
			line += fmt.Sprintf(" | %s, TTL: %s", rr, ttl)
		}
		out = append(out, line)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return append(out, s.seen...)
}

// startForwarder runs minato's server with a Corefile that causes no warning.
func startForwarder(t *testing.T, text string) string {
	c, err := corefile.Parse(text, nil, corefile.Environment{Domain: "cluster.local"})
	if err != nil || len(c.Warnings) > 0 {
		t.Fatalf("%v, %+v", err, c)
	}
	table, err := dns.NewTable(zone)
	if err != nil {
		t.Fatal(err)
	}
	m := &minato{conns: map[string]*mdns.Conn{}}
	s, at := m.serve(t, table, slog.New(slog.DiscardHandler), []netip.AddrPort{dnstest.Dead().Addr})
	if err := s.Configure(c.Server); err != nil {
		t.Fatal(err)
	}
	m.at = at
	m.ask(t, dnstest.Question("cluster.local.", mdns.TypeSOA), true) // waits until it listens
	return at
}

func TestForwardAndCacheWorkAsInCoreDNS(t *testing.T) {
	for what, c := range forwardCases {
		t.Run(what, func(t *testing.T) {
			want := strings.Join(trace(t, c[0], c[1], startCoreDNS), "\n")
			if got := strings.Join(trace(t, c[0], c[1], startForwarder), "\n"); got != want {
				t.Errorf("minato:\n%s\nCoreDNS:\n%s", got, want)
			} else {
				t.Log(got)
			}
		})
	}
}

// The client sends no EDNS, and repeats a truncated query over TCP, as glibc does.
func TestPoorUpstreamsGiveTheRecordsThatTheyGiveThroughCoreDNS(t *testing.T) {
	for what, upstream := range map[string]struct{ udp, tcp mdns.HandlerFunc }{
		"drops EDNS":    {udp: dnstest.WithoutEDNS(dnstest.Silent)},
		"rejects EDNS":  {udp: dnstest.WithoutEDNS(dnstest.BareHeader(mdns.RcodeFormatError))},
		"has no TCP":    {udp: dnstest.Partial},
		"cuts a record": {dnstest.CutOff(165), dnstest.Long},
		"ignores sizes": {dnstest.Long, dnstest.Long},
	} {
		t.Run(what, func(t *testing.T) {
			udp, tcp := dnstest.BothFree(t)
			dnstest.Serve(t, &mdns.Server{PacketConn: udp, Handler: upstream.udp})
			if upstream.tcp == nil {
				tcp.Close()
			} else {
				dnstest.Serve(t, &mdns.Server{Listener: tcp, Handler: upstream.tcp})
			}
			ask := func(start func(*testing.T, string) string) string {
				at, q := start(t, ". {\n forward . "+udp.LocalAddr().String()+"\n}"), dnstest.Question("a.example.", mdns.TypeA)
				m := dnstest.Exchange(t, "udp", at, q)
				if m.Truncated && upstream.tcp != nil {
					m = dnstest.Exchange(t, "tcp", at, q)
				}
				return fmt.Sprint(brief(m), ", TC: ", m.Truncated)
			}
			if got, want := ask(startForwarder), ask(startCoreDNS); got != want || !strings.Contains(got, "192.0.2.1") {
				t.Errorf("minato: %s\nCoreDNS: %s", got, want)
			}
		})
	}
}
