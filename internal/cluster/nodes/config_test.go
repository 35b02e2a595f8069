//go:build linux

package nodes

import (
	"errors"
	"net/netip"
	"testing"

	"minato/test/kit/netnstest"
)

func TestARangeInUseIsRefusedWithItsUser(t *testing.T) {
	for _, tt := range []struct {
		what string
		used [][]string
		want string
	}{
		{"a link's own", [][]string{{"ip", "address", "add", "172.30.0.5/24", "dev", netnstest.HostUplink}},
			"range 172.30.0.0/24 is already used by link wan0 (172.30.0.5/24); choose another one with --node-cidr"},
		{"a link's, wider", [][]string{{"ip", "address", "add", "10.0.0.5/8", "dev", netnstest.HostUplink}},
			"range 10.244.0.0/16 is already used by link wan0 (10.0.0.5/8); choose another one with --pod-cidr"},
		{"a route's", [][]string{{"ip", "route", "add", "10.100.0.0/16", "via", netnstest.InternetAddr}},
			"range 10.96.0.0/12 is already used by the route to 10.100.0.0/16 via 198.51.100.2 on link wan0; choose another one with --service-cidr"},
		{"a route's of another table",
			[][]string{{"ip", "route", "add", "10.244.7.0/24", "dev", netnstest.HostUplink, "table", "52"}},
			"range 10.244.0.0/16 is already used by the route to 10.244.7.0/24 on link wan0; choose another one with --pod-cidr"},
		{"unreachable anyway", [][]string{{"ip", "route", "add", "unreachable", "10.0.0.0/8"}}, ""},
		{"a default route's", [][]string{{"ip", "route", "add", "default", "dev", netnstest.HostUplink, "table", "52"}}, ""},
	} {
		t.Run(tt.what, func(t *testing.T) {
			w := netnstest.New(t)
			for _, argv := range tt.used {
				netnstest.Run(t, w.Host, argv...)
			}
			c := config(t, w, 1)
			before := netnstest.Dump(t, w.Host)
			host, err := openHandle(w.Host)
			if err != nil {
				t.Fatal(err)
			}
			defer host.Close()
			err = checkRanges(host, c)
			if tt.want == "" {
				if err != nil {
					t.Errorf("got %v", err)
				}
				return
			}
			if !errors.Is(err, ErrRangeInUse) || err.Error() != tt.want {
				t.Errorf("got  %v\nwant %s", err, tt.want)
			}
			if _, err := Up(t.Context(), c); !errors.Is(err, ErrRangeInUse) {
				t.Errorf("Up: got %v", err)
			}
			expectNothing(t, w, c, before)
		})
	}
}

func TestAnotherInstanceIsNamedAsTheUserOfARange(t *testing.T) {
	w := netnstest.New(t)
	a, b := config(t, w, 1), config(t, w, 1)
	up(t, a)
	want := "range 172.30.0.0/24 is already used by link " + HostLinkName(a.Name) +
		" (172.30.0.1/24); choose another one with --node-cidr"
	if _, err := Up(t.Context(), b); !errors.Is(err, ErrRangeInUse) || err.Error() != want {
		t.Errorf("got  %v\nwant %s", err, want)
	}
}

func TestNamesOfLinksFitAndDiffer(t *testing.T) {
	seen := map[string]string{}
	for _, instance := range []string{"minato", "0", "a", "somewhat", "somewhat-longer-than-that",
		"somewhat-longer-than-this"} {
		link := HostLinkName(instance)
		if len(link) > 15 || seen[link] != "" {
			t.Errorf("%s: link %s, taken by %q", instance, link, seen[link])
		}
		seen[link] = instance
	}
	if HostLinkName("minato") != "minato0" {
		t.Errorf("the default instance has link %s", HostLinkName("minato"))
	}
}

func TestCandidatesGoRoundOnceAndSkipWhatLooksLikeANetwork(t *testing.T) {
	for _, tt := range []struct {
		pods, after, first, last string
		n                        int
	}{
		{"10.244.1.0/24", "10.244.1.0", "10.244.1.1", "10.244.1.254", 254},
		{"10.244.1.0/24", "10.244.1.7", "10.244.1.8", "10.244.1.7", 254},
		{"10.244.1.0/24", "10.244.1.254", "10.244.1.1", "10.244.1.254", 254},
		{"10.244.0.0/23", "10.244.0.254", "10.244.1.1", "10.244.0.254", 508},
		{"10.244.1.16/30", "10.244.1.16", "10.244.1.17", "10.244.1.18", 2},
	} {
		var got []netip.Addr
		for a := range candidateAddrs(netip.MustParsePrefix(tt.pods), netip.MustParseAddr(tt.after)) {
			got = append(got, a)
		}
		if len(got) != tt.n || got[0].String() != tt.first || got[len(got)-1].String() != tt.last {
			t.Errorf("%s after %s: %d addresses %s to %s", tt.pods, tt.after, len(got), got[0], got[len(got)-1])
		}
	}
}
