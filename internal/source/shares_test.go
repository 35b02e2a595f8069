package source_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/source"
)

// sharing returns the EndpointSlice that gives the port of a Service its shares.
func sharing(t *testing.T, service, annotation string) *source.SliceObject {
	s := newSlice(service+"-shares", service)
	s.Annotations = map[string]string{source.SharesAnnotation: annotation}
	return slice(t, s)
}

const toWeb = `{"":[{"namespace":"default","service":"web","port":80,"weight":1}]}`

func front(t *testing.T, annotation string) *source.Builder {
	b := complete(source.ConvertService(newService("front", "10.96.0.1", "")),
		source.ConvertService(newService("web", "10.96.0.2", "")))
	b.Update(func(batch *source.Batch) { batch.EndpointSlices.Set(sharing(t, "front", annotation)) })
	return b
}

func chosen(s *model.Service) (addrs []string) {
	for _, b := range model.Select(s, s.Frontends[0], &model.Node{Name: "node1"}, model.Outside).Backends {
		addrs = append(addrs, b.Addr.Addr().String())
	}
	return addrs
}

func TestOnlyAChangeOfATargetRenewsAServiceWithShares(t *testing.T) {
	b := front(t, toWeb)
	for _, step := range []struct {
		name    string
		change  *source.SliceObject
		renewed bool
		want    []string
	}{
		{"the target gets an endpoint", slice(t, newSlice("web-1", "web", "10.244.1.5")), true, []string{"10.244.1.5"}},
		{"another Service gets one", slice(t, newSlice("db-1", "db", "10.244.1.6")), false, []string{"10.244.1.5"}},
		{"the target's own shares lead back", sharing(t, "web", strings.Replace(toWeb, "web", "front", 1)), true,
			[]string{"10.244.1.5"}},
		{"the shares are removed", sharing(t, "front", ""), true, nil},
		{"the former target changes", slice(t, newSlice("web-1", "web", "10.244.1.7")), false, nil},
	} {
		before := b.Current().Service(web("front"))
		b.Update(func(batch *source.Batch) { batch.EndpointSlices.Set(step.change) })
		now := b.Current().Service(web("front"))
		if (now != before) != step.renewed || !slices.Equal(chosen(now), step.want) {
			t.Errorf("%s: renewed is %t, backends are %v", step.name, now != before, chosen(now))
		}
	}
}

func TestSharesLeaveOutSilentNodes(t *testing.T) {
	b := front(t, toWeb)
	endpoints := newSlice("web-1", "web", "10.244.1.5", "10.244.2.5")
	for i, node := range []string{"node1", "node2"} {
		endpoints.Endpoints[i].NodeName = &node
	}
	b.Update(func(batch *source.Batch) { batch.EndpointSlices.Set(slice(t, endpoints)) })
	v := source.NewNodeView(b)
	for state, want := range map[model.PeerState][]string{model.PeerDead: {"10.244.1.5"},
		model.PeerHealthy: {"10.244.1.5", "10.244.2.5"}} {
		v.SetLiveness(model.Liveness{Peers: []model.Peer{{NodeName: "node1"}, {NodeName: "node2", State: state}}})
		if got := chosen(v.Current().Service(web("front"))); !slices.Equal(got, want) {
			t.Errorf("node2 has state %d: got %v, want %v", state, got, want)
		}
	}
}

func TestBadSharesAreReportedAndRefused(t *testing.T) {
	many := func(n int) string {
		one := `{"namespace":"default","service":"web","port":80,"weight":1}`
		return `{"":[` + strings.Repeat(one+",", n-1) + one + `]}`
	}
	var addrs []string
	for i := range 1000 {
		addrs = append(addrs, fmt.Sprintf("10.244.%d.%d", i/250, 1+i%250))
	}
	for want, annotation := range map[string]string{
		"unexpected end of JSON":            toWeb[:20],
		"cannot unmarshal number 70000":     strings.Replace(toWeb, "80", "70000", 1),
		"the weight -1 is not between":      strings.Replace(toWeb, ":1}", ":-1}", 1),
		"the weight 1000001 is not between": strings.Replace(toWeb, ":1}", ":1000001}", 1),
		"257 shares, and the limit is 256":  many(257),
		"101000 or more endpoints":          many(101),
		"bytes, and the limit is 262144":    toWeb + strings.Repeat(" ", 256<<10),
	} {
		b := front(t, annotation)
		b.Update(func(batch *source.Batch) { batch.EndpointSlices.Set(slice(t, newSlice("web-1", "web", addrs...))) })
		s := b.Current().Service(web("front"))
		verdict := model.Select(s, s.Frontends[0], nil, model.Outside).Verdict
		if len(s.Findings) != 1 || !strings.Contains(s.Findings[0].Text, want) || verdict != model.Reject {
			t.Errorf("want a warning with %q: got %q and the verdict %s", want, s.Findings, verdict)
		}
	}
}
