package coredns

import (
	"log/slog"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/coredns/caddy"
	_ "github.com/coredns/coredns/plugin/bind"
	_ "github.com/coredns/coredns/plugin/cache"
	_ "github.com/coredns/coredns/plugin/forward"
	_ "github.com/coredns/coredns/plugin/hosts"
	_ "github.com/coredns/coredns/plugin/rewrite"
	_ "github.com/coredns/coredns/plugin/template"
	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/corefile"
	"minato/internal/dns/server"
)

// corefiles have directives, zones and server blocks more than once. ONE and TWO are upstreams that answer every name.
var corefiles = map[string]string{
	"forwards, the narrow one first": ". {\n forward corp.example TWO\n forward . ONE\n}",
	"forwards, the wide one first":   ". {\n forward . ONE\n forward corp.example TWO\n}",
	"forwards with an exception":     ". {\n forward . ONE {\n except corp.example\n }\n forward . TWO\n}",
	"a stub domain":                  ". {\n hosts {\n 192.0.2.10 www.corp.example db.example\n fallthrough\n }\n forward . ONE\n}\ncorp.example {\n forward . TWO\n}",
	"a stub domain in another":       "corp.example {\n forward . ONE\n}\n. {\n forward . ONE\n}\nin.corp.example {\n forward . TWO\n}",
	"a server block of two zones":    "corp.example other.example {\n hosts {\n 192.0.2.10 www.corp.example www.other.example\n fallthrough\n }\n forward . TWO\n}\n. {\n forward . ONE\n}",
	"hosts of a zone":                ". {\n hosts /nowhere corp.example {\n 192.0.2.10 www.corp.example db.example\n }\n forward . ONE\n}",
	"hosts that do not fall through": ". {\n hosts {\n 192.0.2.10 www.corp.example\n }\n forward . ONE\n}",
	"hosts that fall through partly": ". {\n hosts {\n 192.0.2.10 db.example\n fallthrough corp.example\n }\n forward . ONE\n}",
	"hosts with a wildcard":          ". {\n hosts {\n 192.0.2.10 *.corp.example\n 192.0.2.11 x.corp.example\n fallthrough\n }\n forward . ONE\n}",
	"hosts without reverse names":    ". {\n hosts {\n no_reverse\n 192.0.2.10 www.corp.example\n fallthrough\n }\n forward . ONE\n}",
	"rewrites": ". {\n rewrite name www.corp.example db.example\n rewrite name db.example www.corp.example\n rewrite continue name suffix .other.example .corp.example answer auto\n" +
		" rewrite name x.corp.example db.example\n hosts {\n 192.0.2.10 db.example\n 192.0.2.11 www.corp.example\n fallthrough\n }\n forward . ONE\n}",
	"rewrites of another server block": ". {\n rewrite name www.corp.example db.example\n hosts {\n 192.0.2.10 db.example\n fallthrough\n }\n forward . ONE\n}\ncorp.example {\n rewrite name x.corp.example www.corp.example\n forward . TWO\n}",
	"rewrites of every kind": ". {\n rewrite continue name prefix www. x. answer auto\n rewrite name substring other corp answer auto\n rewrite name regex (.*)\\.in\\.corp\\.example {1}.example answer name (.*)\\.example {1}.in.corp.example\n" +
		" hosts {\n 192.0.2.10 a.example\n 192.0.2.11 x.corp.example\n fallthrough\n }\n forward . ONE\n}",
	"a server block of reverse names": "corp.example 2.0.192.in-addr.arpa {\n hosts {\n 192.0.2.10 www.corp.example db.example\n fallthrough\n }\n forward . TWO\n}\n. {\n forward . ONE\n}",
	"a rewrite by expression":         ". {\n rewrite name regex (.*)\\.corp\\.example {1}.example answer auto\n forward . ONE\n}",
	"a server block of addresses":     "192.0.2.0/24 {\n forward . TWO\n}\n. {\n forward . ONE\n}",
	"a wide range of addresses":       "192.0.0.0/12 2001:db8::/33 {\n forward . TWO\n}\n. {\n forward . ONE {\n except 198.51.100.0/23\n }\n}",
	"a forward of addresses":          ". {\n forward 192.0.2.0/24 TWO\n forward . ONE\n}",
	"names in capital letters":        "CORP.example {\n hosts {\n 192.0.2.10 WWW.corp.Example\n fallthrough\n }\n forward . TWO\n}\n. {\n rewrite name DB.example X.Other.example\n forward . ONE\n}",
	"no forward":                      ". {\n hosts {\n 192.0.2.10 www.corp.example\n fallthrough\n }\n}\ncorp.example {\n forward . TWO\n}",
	"templates": ". {\n template IN A corp.example {\n match ^www\n answer \"{{ .Name }} 0 IN A 192.0.2.10\"\n fallthrough\n }\n" +
		" template IN A corp.example {\n match ^x\n answer \"{{ .Name }} 0 IN A 192.0.2.11\"\n }\n forward . ONE\n}",
	"templates of server blocks": ". {\n template IN A {\n match ^www\n answer \"{{ .Name }} 0 IN A 192.0.2.10\"\n fallthrough\n }\n forward . ONE\n}\n" +
		"corp.example other.example {\n template IN A {\n match ^x\n answer \"{{ .Name }} 0 IN A 192.0.2.11\"\n fallthrough\n }\n forward . TWO\n}",
}

// joined are Corefiles that CoreDNS refuses because a directive is there twice, and what they mean here.
var joined = map[string][2]string{
	"two lists of hosts": {
		". {\n hosts {\n 192.0.2.10 www.corp.example\n fallthrough\n }\n hosts {\n 192.0.2.10 db.example\n 192.0.2.11 x.other.example\n fallthrough\n }\n forward . ONE\n}",
		". {\n hosts {\n 192.0.2.10 www.corp.example\n 192.0.2.10 db.example\n 192.0.2.11 x.other.example\n fallthrough\n }\n forward . ONE\n}",
	},
	"two server blocks of a zone": {
		". {\n forward . ONE\n}\ncorp.example {\n rewrite name x.corp.example www.corp.example\n}\ncorp.example {\n hosts {\n 192.0.2.10 www.corp.example\n fallthrough\n }\n forward . TWO\n}",
		". {\n forward . ONE\n}\ncorp.example {\n rewrite name x.corp.example www.corp.example\n hosts {\n 192.0.2.10 www.corp.example\n fallthrough\n }\n forward . TWO\n}",
	},
}

var corefileNames = []string{"www.corp.example.", "x.corp.example.", "a.in.corp.example.", "db.example.",
	"www.other.example.", "x.other.example.", "corp.example.",
	"10.2.0.192.in-addr.arpa.", "11.2.0.192.in-addr.arpa.", "1.2.15.192.in-addr.arpa.", "1.2.16.192.in-addr.arpa.",
	"1.101.51.198.in-addr.arpa.",
	"1.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa.", "1.8.8.b.d.0.1.0.0.2.ip6.arpa."}

// everyName is an upstream that gives every name one address.
func everyName(addr string) func(*mdns.Msg) *mdns.Msg {
	return func(q *mdns.Msg) *mdns.Msg {
		m := new(mdns.Msg).SetReply(q)
		switch qtype(q) {
		case mdns.TypeA:
			m.Answer = []mdns.RR{record(name(q) + " 0 IN A " + addr)}
		case mdns.TypePTR:
			m.Answer = []mdns.RR{record(name(q) + " 0 IN PTR of-" + addr + ".example.")}
		case mdns.TypeSRV: // one that leads to a name below that which was asked for
			m.Answer = []mdns.RR{record(name(q) + " 0 IN SRV 0 0 80 a." + name(q))}
		}
		return m
	}
}

// freeAddr returns an address on loopback whose port is free for both TCP and UDP.
func freeAddr(t *testing.T) string {
	t.Helper()
	for range 100 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		c, err := net.ListenPacket("udp", l.Addr().String())
		l.Close()
		if err == nil {
			c.Close()
			return l.Addr().String()
		}
	}
	t.Fatal("no port is free for both TCP and UDP")
	return ""
}

// startCoreDNS runs the whole server on loopback with a Corefile whose zones have no port yet.
func startCoreDNS(t *testing.T, text string) string {
	t.Helper()
	at := freeAddr(t)
	lines := strings.Split(text, "\n")
	for i, l := range lines {
		if words := strings.Fields(l); !strings.HasPrefix(l, " ") && len(words) > 1 {
			for j := range words[:len(words)-1] {
				words[j] += at[strings.LastIndex(at, ":"):]
			}
			lines[i] = strings.Join(words, " ") + "\n bind 127.0.0.1"
		}
	}
	caddy.Quiet = true
	i, err := caddy.Start(caddy.CaddyfileInput{Filepath: "Corefile", Contents: []byte(strings.Join(lines, "\n") + "\n"),
		ServerTypeName: "dns"})
	if err != nil {
		t.Fatalf("CoreDNS refuses it: %v", err)
	}
	t.Cleanup(func() { i.Stop() })
	return at
}

func brief(m *mdns.Msg) string {
	if m.Rcode == mdns.RcodeRefused || m.Rcode == mdns.RcodeServerFailure {
		return "no answer"
	}
	out := []string{mdns.RcodeToString[m.Rcode]}
	for _, rr := range m.Answer {
		rr = mdns.Copy(rr)
		rr.Header().Ttl = 0
		out = append(out, strings.ToLower(rr.String()))
	}
	slices.Sort(out[1:])
	return strings.Join(out, " | ")
}

func TestCorefilesMeanWhatTheyMeanToCoreDNS(t *testing.T) {
	one, two := startOutside(t, everyName("192.0.2.1")), startOutside(t, everyName("192.0.2.2"))
	upstreams := strings.NewReplacer("ONE", one.String(), "TWO", two.String())
	for what, text := range corefiles {
		t.Run(what, func(t *testing.T) { compareCorefiles(t, upstreams.Replace(text), upstreams.Replace(text)) })
	}
	for what, texts := range joined {
		t.Run(what, func(t *testing.T) { compareCorefiles(t, upstreams.Replace(texts[0]), upstreams.Replace(texts[1])) })
	}
}

// compareCorefiles gives one Corefile to minato and one to CoreDNS, and both the same questions.
func compareCorefiles(t *testing.T, ours, theirs string) {
	t.Helper()
	c, err := corefile.Parse(ours, nil, corefile.Environment{Domain: "cluster.local"})
	if err != nil {
		t.Fatal(err)
	}
	table, err := dns.NewTable(zone)
	if err != nil {
		t.Fatal(err)
	}
	m, coredns := &minato{conns: map[string]*mdns.Conn{}}, &minato{at: startCoreDNS(t, theirs),
		conns: map[string]*mdns.Conn{}}
	var s *server.Server
	s, m.at = m.serve(t, table, slog.New(slog.DiscardHandler), nil)
	if err := s.Configure(c.Server); err != nil {
		t.Fatal(err)
	}
	for _, n := range corefileNames {
		types := []uint16{mdns.TypeA, mdns.TypeAAAA, mdns.TypeSRV, mdns.TypeTXT}
		if strings.HasSuffix(n, ".arpa.") {
			types = []uint16{mdns.TypePTR}
		}
		for _, qtype := range types {
			q := new(mdns.Msg).SetQuestion(n, qtype)
			if got, want := brief(m.ask(t, q, false)), brief(coredns.ask(t, q, false)); got != want {
				t.Errorf("%s %s: got %s, CoreDNS says %s", n, mdns.TypeToString[qtype], got, want)
			}
		}
	}
}
