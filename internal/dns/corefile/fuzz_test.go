package corefile

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
)

// grammar has the lines that a block can have. A name in capitals stands for one of its own lines.
var grammar = map[string][]string{
	"KEY":  {".", ".:53", ".:5301", "ZONE", "dns://corp.example:53", "corp.example, ZONE", "tls://.", "(s)"},
	"ZONE": {".", "corp.example", "cluster.local", "a.svc.cluster.local.", "10.0.0.0/14", "in-addr.arpa", "fd00::/9"},
	"TO":   {"192.0.2.1", "127.0.0.1:5301", "127.0.0.1", "tls://192.0.2.2%dns.example", "/etc/resolv.conf", "[::1]:53"},
	"N":    {"0", "5", "30", "3600"},
	"server": {"kubernetes ZONE ZONE", "kubernetes", "forward ZONE TO TO", "cache N ZONE", "cache", "hosts",
		"hosts db ZONE", "acl ZONE", "acl", "view v", "template IN A ZONE", "template ANY ANY", "log", "errors", "import s",
		"import *.override", "rewrite name suffix ZONE ZONE answer auto", "rewrite stop", "rewrite ttl ZONE N", "bufsize N",
		"log ZONE {combined}", "file", "file db ZONE", "autopath", "autopath @kubernetes", "proxy ZONE TO"},
	"kubernetes": {"pods verified", "ttl N", "fallthrough", "fallthrough ZONE", "namespaces a", "ignore empty_service"},
	"forward": {"policy sequential", "except ZONE", "next NXDOMAIN", "failover SERVFAIL", "tls_servername a", "tls db",
		"max_concurrent N", "health_check 1s", "force_tcp"},
	"cache":    {"success N N N", "denial N", "disable denial ZONE", "prefetch N 1m 10%", "serve_stale 1h verify"},
	"hosts":    {"192.0.2.7 corp.example *.corp.example", "::1 a", "fallthrough ZONE", "ttl N", "no_reverse"},
	"acl":      {"allow net 10.0.0.0/8 ::1", "block type A", "filter type * net *", "drop"},
	"view":     {"expr type() == 'A'"},
	"template": {`answer "{{ .Name }} N IN CNAME ZONE"`, `match ^(?P<a>.*)$`, "rcode NXDOMAIN", "fallthrough"},
	"rewrite":  {`name regex (.*)\.example {1}.test`, "answer name a b", "answer auto"},
	"log":      {"class error", "class denial all"},
}

// slips are words that people put in the wrong place.
var slips = []string{"", "{", "}", "\n", "\n{", "}\n", `"`, `""`, ",", "#", "import", "answer", "{$X}", "-1",
	"a..b", ":"}

// writer makes a Corefile from a fuzzer's bytes: each byte is one choice.
type writer struct {
	choices []byte
	slips   bool
}

func (w *writer) choose(n int) int {
	if len(w.choices) == 0 {
		return 0
	}
	c := int(w.choices[0])
	w.choices = w.choices[1:]
	return c % n
}

func (w *writer) line(of string) string {
	words := strings.Fields(grammar[of][w.choose(len(grammar[of]))])
	for i, word := range words {
		if w.slips && w.choose(40) == 1 {
			words[i] = slips[w.choose(len(slips))]
		} else if grammar[word] != nil && word == strings.ToUpper(word) {
			words[i] = w.line(word)
		}
	}
	return strings.Join(words, " ")
}

// block writes the lines of a block, without its braces.
func (w *writer) block(of string) (text string) {
	for range w.choose(5) {
		l := w.line(of)
		if name, _, _ := strings.Cut(l, " "); of == "server" && grammar[name] != nil && w.choose(4) > 0 {
			l += w.braces(name)
		}
		text += "  " + l + "\n"
	}
	return text
}

func (w *writer) braces(of string) string {
	if w.slips && w.choose(10) == 1 {
		return "\n{\n" + w.block(of) + "}"
	}
	return " {\n" + w.block(of) + "}"
}

func (w *writer) corefile() (text string) {
	for range 1 + w.choose(3) {
		text += w.line("KEY") + w.braces("server") + "\n"
	}
	return text
}

// FuzzGrammar checks that no Corefile panics, that the server takes all that the reader accepts, and that the way in
// which a file was saved makes no difference.
func FuzzGrammar(f *testing.F) {
	random := rand.NewChaCha8([32]byte{})
	for i := range 400 {
		choices := make([]byte, 300)
		random.Read(choices)
		f.Add(choices, i%2 == 0)
	}
	f.Fuzz(func(t *testing.T, choices []byte, slips bool) {
		w := &writer{choices, slips}
		text := w.corefile()
		files := map[string]string{"a.override": w.block("server"), "db": w.block("hosts"), "b.server": w.corefile()}
		c, err := Parse(text, files, host)
		if err != nil {
			return
		}
		blocks, err := c.Server.Compile()
		if err != nil {
			t.Fatalf("the server refuses %q with %q: %v", text, files, err)
		}
		for _, name := range []string{".", "www.corp.example.", "7.2.0.192.in-addr.arpa."} {
			wire, _ := dns.ParseName(name)
			q := directive.Query{Name: new(dns.Name), Type: mdns.TypeA}
			q.Name.Parse([]byte(wire))
			for _, link := range blocks.Match([]byte(wire)).Chain {
				link.Handle(&q) // it must not panic
			}
		}
		if slips {
			return // a line break in quotation marks keeps its CR
		}
		saved, err := Parse("\ufeff"+strings.NewReplacer("\n", "\t# c\r\n", "  ", "\t").Replace(text), files, host)
		if diff := cmp.Diff(c, saved, values); err != nil || diff != "" {
			t.Errorf("%q differs with a byte order mark, tabs, comments and CRLF: %v\n%s", text, err, diff)
		}
	})
}
