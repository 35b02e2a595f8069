package coredns

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/coredns/coredns/core/dnsserver"

	"minato/internal/dns/corefile"
)

// meaning is a Corefile on which both servers must agree. In its texts, "; " is a new line.
type meaning struct {
	corefile string
	files    map[string]string
	event    string // part of the only Event; "": there is none
	differs  bool   // the Event explains a difference
}

// The short words of meanings.
var shorthand = strings.NewReplacer("; ", "\n", "CLUSTER", "kubernetes cluster.local in-addr.arpa ip6.arpa {\n"+
	"pods insecure\nfallthrough in-addr.arpa ip6.arpa\n}", "ONE", "192.0.2.1", "TWO", "192.0.2.2", "SLOW", slow,
	"DENYING", denying, "FAILING", failing, "LEARNING", learning, "FORGETTING", forgetting, "NAMING", naming)

// root is a usual Corefile with some more lines.
func root(lines string) string { return ".:53 {; CLUSTER; " + lines + "; }; " }

var usual = root("forward . ONE")

var meanings = map[string]meaning{
	"sequential":      {corefile: root("forward . SLOW DENYING {; policy sequential; }")},
	"next":            {corefile: root("forward . DENYING {; next NXDOMAIN; }; forward . ONE")},
	"failover":        {corefile: root("forward . FAILING ONE {; policy sequential; failover SERVFAIL; }")},
	"no failover":     {corefile: root("forward . FAILING ONE {; policy sequential; }")},
	"TLS with a name": {corefile: root("forward . tls://NAMING%dns.example")},
	"a ClusterIP":     {corefile: usual + "consul {; forward . 10.96.0.53; }"},
	"no cache":        {corefile: root("forward . FORGETTING")},
	"cache":           {corefile: root("cache 30; forward . LEARNING")},
	"disable denial":  {corefile: root("cache 30 {; disable denial; }; forward . LEARNING")},
	"disable success": {corefile: root("cache 30 {; disable success; }; forward . FORGETTING")},
	"cache of a stub": {corefile: root("forward . LEARNING") + "corp.example {; cache; forward . LEARNING; }"},
	"cache and hosts": {corefile: root("cache 10; hosts {; 192.0.2.7 nas.home; fallthrough; }; forward . ONE")},

	"byte order mark":       {corefile: "\ufeff" + usual},
	"server's brace":        {corefile: ".:53; {; CLUSTER; forward . ONE; }"},
	"no braces":             {corefile: ".:53; CLUSTER; forward . ONE"},
	"a brace too many":      {corefile: usual + "}"},
	"a brace too few":       {corefile: ".:53 {; forward . ONE; CLUSTER"},
	"commas and quotes":     {corefile: usual + `a.example, "b.example,"; c.example {; forward . TWO; }`},
	"a block on one line":   {corefile: root("forward . SLOW DENYING { policy sequential }")},
	"directive's brace":     {corefile: root("hosts; {; 192.0.2.7 nas.home; }"), event: "unexpected {"},
	"a server on one line":  {corefile: usual + "consul { forward . TWO }", event: "unexpected }"},
	"a brace as a zone":     {corefile: root("hosts {; fallthrough }; forward . ONE"), event: "hosts", differs: true},
	"environment variables": {corefile: root("forward . ONE {$MORE}"), event: "{$MORE}", differs: true},
	"a snippet in a file": {corefile: "(up) {; forward . TWO; }; " + usual + "import custom/*.server",
		files: map[string]string{"a.server": "corp.example {; import up; }"}},
	"an import in a block": {corefile: root("hosts {; import custom/*.override; fallthrough; }; forward . ONE"),
		files: map[string]string{"a.override": "192.0.2.7 nas.home"}},

	"a comment in a name": {corefile: root("hosts {; 192.0.2.7 nas.home#disk; fallthrough; }; forward . ONE")},
	"a relative file": {corefile: root("hosts custom.hosts {; 192.0.2.7 nas.home; fallthrough; }; forward . ONE"),
		files: map[string]string{"custom.hosts": "192.0.2.8 z.home b.home\r\n::ffff:192.0.2.9 c.home\nfe80::1%lo d.home"}},
	"a zone as a file": {corefile: root("hosts corp.example {; 192.0.2.7 nas.home; fallthrough; }; forward . ONE"),
		event: "corp.example is in none"},
	"other types fall through": {
		corefile: root("hosts {; 192.0.2.7 nas.home; fallthrough_unsupported; fallthrough; }; forward . ONE")},

	"ports": {corefile: root("forward . 127.0.0.1:5301 127.0.0.1:5302") +
		".:5301 {; forward . tls://ONE; }; .:5302 {; forward . tls://ONE; }; " +
		"corp.example:5301 corp.example:5302 {; forward . TWO; }"},
	"a port that nobody asks": {corefile: usual + "corp.example:5301 {; forward . TWO; }", event: "port 5301"},
	"another port for all":    {corefile: ".:5353 {; CLUSTER; forward . ONE; }; corp.example:5353 {; forward . TWO; }"},
	"a forward to itself": {corefile: usual +
		"corp.example {; rewrite name regex .*corp.example web.default.svc.cluster.local answer auto; " +
		"forward . 127.0.0.1; }"},
	"another protocol": {corefile: usual + "grpc://.:8443 {; forward . TWO; }", event: "grpc://"},

	"fallthrough": {corefile: ". {; kubernetes cluster.local in-addr.arpa {; fallthrough; }; forward . ONE; }"},
	"fallthrough of a zone": {
		corefile: ". {; kubernetes cluster.local {; fallthrough svc.cluster.local; }; forward . ONE; }"},
	"no fallthrough":      {corefile: ". {; kubernetes cluster.local in-addr.arpa ip6.arpa; forward . ONE; }"},
	"below the cluster":   {corefile: usual + "default.svc.cluster.local {; forward . TWO; }"},
	"a stub of addresses": {corefile: usual + "10.in-addr.arpa {; forward . TWO; }"},
	"a block of the cluster": {
		corefile: "cluster.local 10.96.0.0/16 {; kubernetes; }; . {; forward . ONE; }; home {; errors; }"},
	"no kubernetes": {corefile: ". {; forward . ONE; }", event: "no kubernetes", differs: true},

	"a rewrite stays in its block": {corefile: root("cache; forward . ONE") +
		"corp.example {; cache; rewrite name www.corp.example www.example.com; forward . TWO; }"},
	"a rewrite to the cluster": {corefile: usual + "corp.example {; CLUSTER; " +
		"rewrite name www.corp.example web.default.svc.cluster.local; }; other.example {; " +
		"rewrite name www.other.example web.default.svc.cluster.local; forward . TWO; }"},
	"parts of labels": {corefile: root("rewrite name prefix ww db answer auto; " +
		"rewrite STOP {; name substring; nas shop; answer auto; }; forward . ONE")},
	"a template with a CNAME": {corefile: root(`template IN ANY corp.example {; ` +
		`answer "{{ .Name }} 5 IN CNAME web.default.svc.cluster.local."; }; template IN A other.example {; ` +
		`answer "{{ .Name }} 5 IN CNAME www.example.com."; }; forward . ONE`)},

	"acl": {corefile: root("acl {; allow net 10.244.0.0/16; block; }; forward . ONE")},
	"acl of zones": {corefile: root("acl svc.cluster.local {; filter type A net 192.168.7.7; }; " +
		"acl example.com in-addr.arpa {; allow type TXT; block net 10.0.0.0/8 ::1; }; forward . ONE")},
	"acl that drops": {corefile: root("acl www.example.com {; drop type TXT net 192.168.0.0/16; }; forward . ONE")},
	"acl in odd words": {
		corefile: root("acl {; allow net ::ffff:0:0/96; block type None net 192.168.7.7; }; forward . ONE")},
	"codes as numbers": {corefile: root("rewrite rcode regex example 3 0; forward . ONE")},
	"cache and rewrite": {corefile: usual +
		"corp.example {; cache; rewrite name www.corp.example a.test; forward . FORGETTING; }"},
	"acl after a rewrite": {corefile: root("rewrite name www.corp.example web.default.svc.cluster.local; " +
		"acl cluster.local {; block net 192.168.0.0/16; }; forward . ONE")},
	"acl of an alias":   {corefile: usual + "home {; acl {; block net 192.168.0.0/16; }; forward . TWO; }"},
	"log with options":  {corefile: root("log example.com {; class denial error; }; forward . ONE")},
	"log with a format": {corefile: root("log . {combined}; forward . ONE"), event: "format of log"},
	"a file that only makes room for a zone": {event: "dummy.hosts is in none",
		corefile: root("hosts dummy.hosts corp.test {; 192.0.2.7 db.corp.test nas.home; fallthrough; }; forward . ONE")},
	"two TTLs": {event: "another TTL",
		corefile: usual + "corp.example {; kubernetes cluster.local {; pods insecure; ttl 300; }; }"},
	"plugins in another order": {corefile: root(`forward . ONE; hosts {; 192.0.2.7 a.home b.home c.home; fallthrough; }; ` +
		`template IN A b.home c.home {; answer "{{ .Name }} 5 IN A 192.0.2.8"; }; acl c.home d.home {; block; }; ` +
		`rewrite name d.home a.home`)},
	"a view of nobody": {event: "view",
		corefile: ". {; view far {; expr incidr(client_ip(), '172.16.0.0/12'); }; CLUSTER; forward . TWO; }; " + usual},
	"a view of the cluster": {event: "view",
		corefile: ". {; view far {; expr incidr(client_ip(), '172.16.0.0/12'); }; CLUSTER; }; . {; forward . ONE; }"},
	"a view of some": {event: "view", differs: true,
		corefile: usual + "corp.example {; view pods {; expr incidr(client_ip(), '10.0.0.0/8'); }; forward . TWO; }"},
}

func TestBothServersReadTheSameCorefileAlike(t *testing.T) {
	if !inSandbox(t) {
		return
	}
	b := newBench(t)
	for _, what := range slices.Sorted(maps.Keys(meanings)) {
		t.Run(what, func(t *testing.T) {
			m := meanings[what]
			files := map[string]string{"Corefile": shorthand.Replace(m.corefile)}
			for name, text := range m.files {
				files[name] = shorthand.Replace(text)
			}
			o := b.compare(t, files, files)
			if o.same() == m.differs || len(o.events) != min(len(m.event), 1) ||
				!strings.Contains(strings.Join(o.events, ""), m.event) {
				t.Errorf("%v\nwant a difference: %v; an Event with %q", o, m.differs, m.event)
			}
		})
	}
}

func TestPluginsHaveCoreDNSsOrder(t *testing.T) {
	ours := filter(corefile.PluginOrder(), func(name string) bool { return name != "proxy" && name != "k8s_gateway" })
	theirs := filter(dnsserver.Directives, func(name string) bool { return slices.Contains(ours, name) })
	if !slices.Equal(ours, theirs) {
		t.Errorf("minato:  %v\nCoreDNS: %v", ours, theirs)
	}
}
