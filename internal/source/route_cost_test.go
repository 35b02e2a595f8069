package source_test

import (
	"fmt"
	"slices"
	"testing"

	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/table"
	"minato/internal/source"
)

// TestAChangeCostsOnlyTheRoutesThatUseIt follows a change from the Builder through all phases of the plan. It compares
// pointers, so a host or a pool counts as soon as it is planned anew, even with the same result.
func TestAChangeCostsOnlyTheRoutesThatUseIt(t *testing.T) {
	service := func(name, clusterIP string) *source.ServiceObject {
		return source.ConvertService(newService(name, clusterIP, ""))
	}
	newSecret := func(name string) *source.SecretObject {
		o, _ := newTLSSecret(t, name, name)
		return secret(t, o)
	}
	b := withIngresses(nil)
	b.Update(func(batch *source.Batch) {
		batch.Restrictions.DefaultCertificate = web("fallback")
		for k := range 20 {
			name := fmt.Sprintf("s%d", k)
			i := newIngress(name, name)
			i.Rules = []model.IngressRule{{Host: name,
				Paths: []model.IngressPath{{Path: "/", Backend: model.IngressBackend{Service: name}}}}}
			batch.Ingresses.Set(i)
			batch.Secrets.Set(newSecret(name))
			batch.Services.Set(service(name, fmt.Sprintf("10.96.1.%d", k+1)))
		}
	})
	shown := route.New(b.Current())
	for _, c := range []struct {
		change func(*source.Batch)
		want   string
	}{
		{func(b *source.Batch) { b.Secrets.Set(newSecret("s1")) }, "[host s1]"},
		{func(b *source.Batch) { b.Secrets.Delete(web("s2")) }, "[host s2]"},
		{func(b *source.Batch) { b.Secrets.Set(newSecret("fallback")) }, "[]"},
		{func(b *source.Batch) {
			b.EndpointSlices.Set(slice(t, newSlice("s3-a", "s3", "10.244.1.5")))
		}, "[held? s3 pool s3]"},
		{func(b *source.Batch) { b.Services.Delete(web("s4")) }, "[held? s4 pool s4]"},
		{func(b *source.Batch) { b.Services.Set(service("unused", "10.96.2.1")) }, "[]"},
	} {
		before := b.Current()
		if b.Update(c.change); b.Current() == before {
			t.Fatalf("the change for %s has made no snapshot", c.want)
		}
		var work []string
		planned := shown.Next(b.Current())
		held := func(n model.ServiceName) bool { work = append(work, "held? "+n.Name); return false }
		next := planned.HoldPools(held, shown.Withdraw(planned))
		next.PoolChanges(shown, func(n table.PoolName, _ *route.Pool) { work = append(work, "pool "+n.Service.Name) })
		for _, h := range next.Hosts() {
			if !slices.Contains(shown.Hosts(), h) {
				work = append(work, "host "+h.Name)
			}
		}
		if got := fmt.Sprint(work); got != c.want {
			t.Errorf("the work is %s, want %s", got, c.want)
		}
		shown = next
	}
	if c := shown.Port(route.IngressPort(true)).Certificate("unknown"); c == nil || c != b.Current().DefaultCertificate {
		t.Error("the plan lacks the new default certificate")
	}
}
