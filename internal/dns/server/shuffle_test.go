package server

import (
	"maps"
	"slices"
	"strings"
	"testing"

	mdns "github.com/miekg/dns"

	"minato/test/kit/dnstest"
)

func TestLoadbalanceShufflesAddresses(t *testing.T) {
	u := dnstest.Start(t, func(w mdns.ResponseWriter, q *mdns.Msg) {
		m := new(mdns.Msg).SetReply(q)
		for _, s := range []string{q.Question[0].Name + " CNAME cdn.", "cdn. A 192.0.2.1", "cdn. A 192.0.2.2"} {
			rr, _ := mdns.NewRR(s)
			m.Answer = append(m.Answer, rr)
		}
		w.WriteMsg(m)
	})
	rest := "cache; hosts {; 192.0.2.1 nas.a nas.b; 192.0.2.2 nas.a nas.b; fallthrough; }; forward . " + u.Addr.String()
	_, at := withCorefile(t, "a {; loadbalance; "+rest+"; }; b {; "+rest+"; }")
	for name, want := range map[string]string{"nas.a.": "1 2, 2 1", "www.a.": "cdn. 1 2, cdn. 2 1",
		"nas.b.": "1 2", "www.b.": "cdn. 1 2"} {
		seen := map[string]bool{}
		for range 64 { // one order is missed once in 2^63 runs
			seen[strings.NewReplacer("NOERROR ", "", "192.0.2.", "").Replace(askFrom(t, "127.0.0.1", at, name))] = true
		}
		if got := strings.Join(slices.Sorted(maps.Keys(seen)), ", "); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
}
