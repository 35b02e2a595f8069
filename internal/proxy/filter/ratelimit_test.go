package filter

import (
	"net/netip"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/record"
)

func TestLimits(t *testing.T) {
	a, b := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	name, now := limiterKey{configMap: "c"}, time.Unix(1000, 0)
	var l rateLimiterTable
	limits := &model.RateLimits{PerSecond: 2, Burst: 2, Except: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}}
	passed := func(limits *model.RateLimits, client netip.Addr, n int) (all int) {
		for range n {
			if _, ok := l.acquire(name, limits, client, now); ok {
				all++
			}
		}
		return all
	}
	if n := passed(limits, a, 10); n != 5 { // the rate times the burst, and one
		t.Errorf("%d requests at once", n)
	}
	if n := passed(limits, b, 1) + passed(limits, netip.MustParseAddr("10.1.1.1"), 10); n != 11 {
		t.Errorf("others have %d requests", n)
	}
	if now = now.Add(time.Second); passed(limits, a, 10) != 2 {
		t.Error("a second later, it is not the rate")
	}
	one, next := netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr("2001:db8::2")
	if passed(limits, one, 5)+passed(limits, next, 5) != 5 {
		t.Error("a client has more requests by more addresses of its network")
	}
	connections := &model.RateLimits{Connections: 1}
	done, ok := l.acquire(name, connections, a, now)
	if !ok || passed(connections, a, 1) != 0 {
		t.Error("a second request at the same time")
	}
	if done(); passed(connections, a, 1) != 1 {
		t.Error("the first one still counts")
	}
}

func TestADeletedIngressOrRouteLosesItsLimiters(t *testing.T) {
	name := model.ObjectName{Name: "same"}
	ingress := model.ObjectRef{Kind: record.KindIngress, ObjectName: name}
	route := model.ObjectRef{Kind: model.KindHTTPRoute, ObjectName: name}

	for gone, stays := range map[model.ObjectRef]model.ObjectRef{ingress: route, route: ingress} {
		c := &Chain{Config: Config{Metrics: record.NewMetrics(nil)}}
		for _, key := range []limiterKey{{source: ingress}, {route, "a"}, {route, "b"}} {
			c.limiters.acquire(key, &model.RateLimits{Connections: 5}, netip.IPv6Loopback(), time.Unix(1000, 0))
		}

		c.Forget(gone)
		if c.limiters.bySource[gone] != nil || c.limiters.bySource[stays] == nil {
			t.Errorf("without %s, the limiters are %v", gone, c.limiters.bySource)
		}
	}
}

func TestOnlyAnOccasionalNewLimiterDropsTheIdleOnes(t *testing.T) {
	var l rateLimiterTable
	request := func(route string, at time.Duration) (release func(), ok bool) {
		key := limiterKey{source: model.ObjectRef{Kind: route}}
		return l.acquire(key, &model.RateLimits{Connections: 1}, netip.IPv6Loopback(), time.Unix(1000, 0).Add(at))
	}
	finish := func(route string, at time.Duration) {
		release, _ := request(route, at)
		release()
	}
	has := func(route string) bool { return l.bySource[model.ObjectRef{Kind: route}] != nil }

	request("stream", 0)
	finish("early", 0)
	finish("late", 2*time.Minute)

	finish("a", limiterIdleTTL+time.Minute)
	if has("early") || !has("late") {
		t.Errorf("after the first search, the limiters are %v", l.bySource)
	}
	finish("b", limiterIdleTTL+3*time.Minute)
	if !has("late") {
		t.Error("the next new limiter has searched all others again")
	}
	if _, ok := request("stream", limiterIdleTTL+4*time.Minute); ok {
		t.Error("another route has reset the count of a long request")
	}
}
