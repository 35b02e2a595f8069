package server

import (
	"log/slog"
	"os"
	"regexp"
	"strings"
	"testing"

	mdns "github.com/miekg/dns"

	"minato/test/kit/dnstest"
	"minato/test/kit/poll"
)

// logging starts a server, and returns a function that reads its log.
func logging(t *testing.T, corefile string) (at string, log func() string) {
	t.Helper()
	file, err := os.CreateTemp(t.TempDir(), "log")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { file.Close() })
	s, at := startServer(t, Config{Table: testTable(t, world()), Log: slog.New(slog.NewTextHandler(file, nil))})
	applyCorefile(t, s, corefile)
	return at, func() string {
		text, err := os.ReadFile(file.Name())
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
}

func TestARejectionNamesItsLimit(t *testing.T) {
	at, log := logging(t, "corp {; errors; forward . "+dnstest.Start(t, dnstest.Silent).Addr.String()+
		" {; max_concurrent 1; read_timeout 1h; }; }")
	c, err := mdns.Dial("udp", at)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, name := range []string{"a.corp.", "b.corp."} {
		if err := c.WriteMsg(dnstest.Question(name, mdns.TypeA)); err != nil {
			t.Fatal(err)
		}
	}
	const want = `limit="max_concurrent 1 in the forward for corp" client=127.0.0.1 name=b.corp.`
	poll.Until(t, want, func() bool { return strings.Contains(log(), want) })
}

func TestLogWritesItsNamesAndClasses(t *testing.T) {
	rest := "; rewrite name old.example a.example; acl blocked {; block; }; kubernetes cluster.local; forward . " +
		dnstest.Start(t, dnstest.Answering("192.0.2.1", 60)).Addr.String() + "; }; corp {; errors; }"
	for lines, want := range map[string]string{
		"log":                               "web NOERROR, no NXDOMAIN, old NOERROR, blocked REFUSED",
		"log {; class error; }":             "blocked REFUSED",
		"log . {; class denial error; }":    "no NXDOMAIN, blocked REFUSED",
		"log Example blocked {combined}":    "old NOERROR, blocked REFUSED",
		"log local {; class denial; }; log": "no NXDOMAIN, old NOERROR, blocked REFUSED",
	} {
		at, log := logging(t, ". {; "+lines+rest)
		for _, name := range []string{"web.default.svc.cluster.local.", "no.cluster.local.", "old.example.", "blocked.",
			"another-block.corp."} {
			dnstest.Exchange(t, "udp", at, dnstest.Question(name, mdns.TypeA))
		}
		var got []string
		for _, m := range regexp.MustCompile(`question" name=(\w+).* rcode=(\w+)`).FindAllStringSubmatch(log(), -1) {
			got = append(got, m[1]+" "+m[2])
		}
		if strings.Join(got, ", ") != want {
			t.Errorf("%s: got %q, want %s", lines, got, want)
		}
	}
}
