package coredns

import (
	"cmp"
	"context"
	"crypto/tls"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/corefile"
	"minato/internal/dns/forward"
	"minato/internal/dns/server"
	"minato/internal/model"
	"minato/internal/source"
)

var corefilesFolder = flag.String("corefiles", "testdata/corefiles",
	"`folder` of Corefiles to compare; a folder in it has a Corefile and the other files of the ConfigMaps")

func runPattern() string { return flag.Lookup("test.run").Value.String() }

func sortedValues(m map[string]string) (out []string) {
	for _, k := range slices.Sorted(maps.Keys(m)) {
		out = append(out, m[k])
	}
	return out
}

// question is asked twice by each of the clients, so that a cache shows.
type question struct {
	name  string
	qtype uint16
}

var clients = []string{"10.244.0.5", "192.168.7.7"}

var (
	namesInText = regexp.MustCompile(`(?i)\b(?:[a-z0-9-]+\.)+[a-z][a-z0-9-]+\b|(?m:^[a-z]+(?: |:))`)
	addrsInText = regexp.MustCompile(`\b\d+\.\d+\.\d+\.\d+\b`)
)

// questionsFor asks about the cluster, the outside, and every name and address in the files.
func questionsFor(files map[string]string) (out []question) {
	names := []string{"www.example.com", "nx.example.com", "nas.home"}
	for _, n := range []string{"web", "db", "db-0.db", "alias", "nosuch", "nx"} {
		names = append(names, n+".default.svc.cluster.local")
	}
	names = append(names, "10-244-0-9.default.pod.cluster.local", "web.nosuch.svc.cluster.local", "other.cluster.local")
	text := strings.ReplaceAll(strings.Join(sortedValues(files), "\n"), `\.`, ".")
	for _, n := range namesInText.FindAllString(text, -1) {
		if n = strings.ToLower(strings.TrimRight(n, " :")); !strings.HasSuffix(n, ".arpa") {
			names = append(names, n, "www."+n)
		}
	}
	slices.Sort(names)
	for _, n := range slices.Compact(names) {
		out = append(out, question{n + ".", mdns.TypeA}, question{n + ".", mdns.TypeAAAA}, question{n + ".", mdns.TypeTXT})
	}
	addrs := append(addrsInText.FindAllString(text, -1), "10.96.1.10", "10.96.9.9", "10.244.0.7", "203.0.113.9", "fd00::9")
	slices.Sort(addrs)
	for _, a := range slices.Compact(addrs) {
		if name, err := mdns.ReverseAddr(a); err == nil {
			out = append(out, question{name, mdns.TypePTR})
		}
	}
	// For TXT alone, CoreDNS denies that the cluster domain, its svc and its namespaces exist. minato does not copy that.
	out = slices.DeleteFunc(out, func(q question) bool {
		return q.qtype == mdns.TypeTXT && mdns.IsSubDomain(zone.Domain+".", q.name) && mdns.CountLabel(q.name) <= 4
	})
	return append(out, question{"_http._tcp.web.default.svc.cluster.local.", mdns.TypeSRV})
}

// reply is the response code and the answer records, and the least TTL among them.
type reply struct {
	text string
	ttl  int
}

// askAll returns a server's replies, by question, client and round.
func askAll(at string, questions []question) map[string]reply {
	var mu sync.Mutex
	var wg sync.WaitGroup
	isAlias := func(q question) bool { return strings.HasPrefix(q.name, "alias.") }
	questions = append(slices.DeleteFunc(slices.Clone(questions), isAlias), filter(questions, isAlias)...)
	replies, room := map[string]reply{}, make(chan struct{}, 40)
	for _, q := range questions {
		if isAlias(q) {
			wg.Wait() // its target is asked for too, and some upstreams count the questions
		}
		room <- struct{}{}
		wg.Go(func() {
			defer func() { <-room }()
			for _, client := range clients {
				c := mdns.Client{Timeout: 3 * time.Second,
					Dialer: &net.Dialer{LocalAddr: &net.UDPAddr{IP: net.ParseIP(client)}}}
				for round := range 2 {
					m, _, _ := c.Exchange(new(mdns.Msg).SetQuestion(q.name, q.qtype), at)
					mu.Lock()
					replies[fmt.Sprintf("%s %s from %s, round %d", q.name, mdns.Type(q.qtype), client, round+1)] = summary(m)
					mu.Unlock()
					if m == nil {
						break
					}
				}
			}
		})
	}
	wg.Wait()
	return replies
}

func summary(m *mdns.Msg) reply {
	if m == nil {
		return reply{text: "no reply"}
	}
	var records []string
	var ttls []int
	for _, rr := range m.Answer {
		ttls, rr.Header().Ttl = append(ttls, int(rr.Header().Ttl)), 0
		records = append(records, strings.Join(strings.Fields(strings.ToLower(rr.String())), " "))
	}
	slices.Sort(records)
	slices.Sort(ttls)
	return reply{fmt.Sprint(mdns.RcodeToString[m.Rcode], records), append(ttls, 0)[0]}
}

// bench gives the same files, upstreams, cluster and questions to both servers, one after the other.
type bench struct {
	world  *world
	secure *tls.Config
}

func newBench(t *testing.T) *bench {
	b := &bench{smallCluster(), trustedTLS(t)}
	serveAPI(t, b.world)
	return b
}

// outcome is what both servers make of some files.
type outcome struct {
	events      []string
	refusal     error    // of CoreDNS
	refused     bool     // by minato
	differences []string // of the replies
	outside     int      // how many of them are not about the cluster's names; they come first
	replies     int
}

// clusterNames matches the questions about the zones of variable zone.
var clusterNames = regexp.MustCompile(`\b(cluster\.local|((0|96|244)\.10|168\.192)\.in-addr\.arpa)\. `)

var clientsPort = regexp.MustCompile(`(?m)^\W*?\.:(53|1053|5353|8053)\b`)

// compare tries files. plain has the same content in its first layout, in which upstreams and names are found.
func (b *bench) compare(t *testing.T, plain, files map[string]string) (o outcome) {
	t.Helper()
	questions, upstreams, port := questionsFor(plain), upstreamsOf(plain), "53"
	if m := clientsPort.FindStringSubmatch(plain["Corefile"]); m != nil {
		port = m[1]
	}
	var theirs map[string]reply
	stopUpstreams := startUpstreams(t, upstreams, b.secure)
	stop, err := runCoreDNS(t, files)
	if o.refusal = err; err == nil {
		theirs = askAll("127.0.0.1:"+port, questions)
		stop()
	}
	stopUpstreams()

	config := &model.DNSConfig{Corefile: files["Corefile"], CustomFiles: maps.Clone(files)}
	delete(config.CustomFiles, "Corefile")
	host := corefile.Environment{Domain: zone.Domain, Resolvers: forward.Rule{Zone: ".", ResolvConf: "/etc/resolv.conf"}}
	for _, p := range corefile.Validate(config, host) {
		o.events, o.refused = append(o.events, p.Text), o.refused || p.Invalid
	}
	if o.refused || o.refusal != nil {
		return o
	}
	defer startUpstreams(t, upstreams, b.secure)()
	at, stop := b.runMinato(t, config, host)
	defer stop()
	ours := askAll(at, questions)
	for _, key := range slices.Sorted(maps.Keys(theirs)) {
		got, want := ours[key], theirs[key]
		// A TTL counts down while the questions are asked. A shorter one than CoreDNS's is only a fresher answer.
		if o.replies++; got.text != want.text || got.ttl > want.ttl+4 {
			at := len(o.differences)
			if !clusterNames.MatchString(key) {
				at, o.outside = o.outside, o.outside+1
			}
			o.differences = slices.Insert(o.differences, at, fmt.Sprintf("%s: minato %v, CoreDNS %v", key, got, want))
		}
	}
	return o
}

func (b *bench) runMinato(t *testing.T, config *model.DNSConfig, host corefile.Environment) (at string, stop func()) {
	t.Helper()
	table, err := dns.NewTable(zone)
	must(t, err)
	log := slog.New(slog.DiscardHandler)
	s, err := server.New(server.Config{Addrs: zone.NameserverAddrs, Port: 10053, Table: table, Log: log})
	must(t, err)
	applier := &corefile.Applier{Env: host, Table: table, Server: s, Log: log}
	if applier.Restore(config); applier.Problem() != "" {
		t.Fatal(applier.Problem())
	}
	(&minato{builder: source.NewBuilder(), table: table}).become(t, b.world)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		if ready, reason := s.Ready(); ready {
			break
		} else if time.Now().After(deadline) {
			t.Fatal(reason)
		}
	}
	return netip.AddrPortFrom(zone.NameserverAddrs[0], 10053).String(), func() { cancel(); must(t, <-done) }
}

// same reports whether both servers refuse the files, or give the same replies.
func (o outcome) same() bool { return o.refused == (o.refusal != nil) && len(o.differences) == 0 }

func (o outcome) String() string {
	return fmt.Sprintf("%d of %d replies differ, %d outside the cluster %q\n"+
		"CoreDNS refuses: %v\nminato refuses: %v\nEvents: %q",
		len(o.differences), o.replies, o.outside, o.differences[:min(4, len(o.differences))],
		o.refusal, o.refused, o.events)
}

func replacing(pattern, by string) func(string) string {
	r := regexp.MustCompile(pattern)
	return func(s string) string { return r.ReplaceAllString(s, by) }
}

// layouts are ways in which people write and save the same Corefile.
var layouts = map[string]func(string) string{
	"as written": func(s string) string { return s },
	"CRLF":       replacing(`\n`, "\r\n"),
	"BOM":        func(s string) string { return "\ufeff" + s },
	"tabs, comments, no final newline": func(s string) string {
		return strings.TrimSpace(replacing(`(?m)^ +(.*)$`, "\t$1 # a comment { \"")(s))
	},
	"braces of servers on the next line":    replacing(`(?m)^([^\s#].*) \{$`, "$1\n{"),
	"braces of directives on the next line": replacing(`(?m)^(\s+[^\s#].*) \{$`, "$1\n{"),
}

// TestFolderOfCorefiles fails if minato differs from CoreDNS without an Event that names a directive of the files.
func TestFolderOfCorefiles(t *testing.T) {
	if !inSandbox(t) {
		return
	}
	b, counts := newBench(t), map[string]int{}
	entries, err := os.ReadDir(*corefilesFolder)
	must(t, err)
	for _, e := range entries {
		plain := readFiles(t, filepath.Join(*corefilesFolder, e.Name()))
		for _, layout := range slices.Sorted(maps.Keys(layouts)) {
			t.Run(e.Name()+"/"+layout, func(t *testing.T) {
				files := maps.Clone(plain)
				for name, text := range files {
					if name == "Corefile" || filepath.Ext(name) == ".server" || filepath.Ext(name) == ".override" {
						files[name] = layouts[layout](text)
					}
				}
				o := b.compare(t, plain, files)
				verdict := judge(o, plain)
				counts[layout+": "+verdict]++
				counts["all: "+verdict]++
				if counts["all: replies compared"] += o.replies; verdict == silent {
					t.Error(o)
				} else if !o.same() {
					t.Log(o)
				}
			})
		}
	}
	for _, key := range slices.Sorted(maps.Keys(counts)) {
		t.Logf("%6d %s", counts[key], key)
	}
	if counts["all: replies compared"] == 0 {
		t.Errorf("no Corefile in %s was served by both", *corefilesFolder)
	}
}

const silent = "SILENT DIFFERENCE"

func judge(o outcome, files map[string]string) string {
	if o.same() {
		return map[bool]string{true: "both refuse", false: "same replies"}[o.refused]
	}
	directives := []string{"kubernetes", "import"} // these can also be missing
	for line := range strings.Lines(strings.Join(sortedValues(files), "\n")) {
		if words := strings.Fields(line); len(words) > 0 && len(words[0]) > 2 {
			directives = append(directives, words[0])
		}
	}
	// The Event about a missing kubernetes explains only the cluster's names.
	events := strings.Join(filter(o.events, func(e string) bool {
		return o.outside == 0 && o.refusal == nil || !strings.Contains(e, "no kubernetes directive")
	}), "\n")
	switch {
	case !slices.ContainsFunc(directives, func(d string) bool { return strings.Contains(events, d) }):
		return silent
	case o.refusal != nil:
		return "only CoreDNS refuses, with an Event"
	case o.refused:
		return "only minato refuses, with an Event"
	}
	return "other replies, with an Event"
}

// readFiles reads a Corefile, or a folder with one.
func readFiles(t *testing.T, path string) map[string]string {
	t.Helper()
	files := map[string]string{}
	names, _ := filepath.Glob(filepath.Join(path, "*"))
	for _, name := range append(names, path)[:cmp.Or(len(names), 1)] {
		text, err := os.ReadFile(name)
		must(t, err)
		if name == path {
			name = "Corefile"
		}
		files[filepath.Base(name)] = string(text)
	}
	return files
}
