//go:build !race

package source_test

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"minato/internal/source"
	"minato/internal/source/metallb"
)

// The tests of this file compute for a long time in one goroutine, so the race detector would only slow them down.

// These objects stay in force, or get the usual error. The memory that they take must grow only with their size.
func TestLargeObjectsTakeLittleMemory(t *testing.T) {
	pools := func(text string) fields {
		return configMapFields("metallb-system", "config", map[string]string{"config": text})
	}
	bomb := "bgp-communities:\n  a0: &a0 [x, x]\n"
	for i := range 100 {
		bomb += fmt.Sprintf("  a%d: &a%[1]d [*a%d, *a%[2]d]\n", i+1, i)
	}
	for name, c := range map[string]struct {
		object  fields
		problem string // of the pools
	}{
		"invalid origins": {withAnnotations("cors-allow-origin", repeated(8000, "/#", ",")), ""},
		"directives":      {withAnnotations("configuration-snippet", repeated(4000, "expires #;", "")), ""},
		"nested groups": {largeIngress([]string{"a"}, []string{"/" + strings.Repeat("(", 50_000)},
			"use-regex", "true"), ""},
		"reasons for each path": {largeIngress([]string{"a"}, numbered(1000, "/p#"), "configuration-snippet",
			repeated(3000, "d#;", "")), ""},
		"YAML aliases": {pools(bomb + "address-pools: [{name: a, protocol: layer2, addresses: *a100}]"), "is not a string"},

		"YAML aliases in peers": {pools(bomb + "peers: [{node-selectors: *a100}, &p {<<: *p}]"), ""},
		"equal peers": {pools("peers: [&p {my-asn: 1, peer-asn: 2, peer-address: 192.0.2.1}" +
			strings.Repeat(", *p", 10_000) + "]"), ""},
		"equal advertisements": {pools("address-pools: [{name: a, protocol: bgp, addresses: [192.0.2.0/24], " +
			"bgp-advertisements: [" + repeated(10_000, "{localpref: #}", ",") + "]}]"), ""},
		"nested lists": {pools(strings.Repeat("[", 500_000)), "not valid YAML"},
		"pools": {pools("address-pools: [" +
			repeated(5001, "{name: a#, protocol: layer2, addresses: [198.18.@]}", ",") + "]"),
			"more than 5000 ranges"},
		"ranges": {apiFields(metallb.APIVersion, "IPAddressPool", "metallb-system", "a", nil,
			fields{"spec": fields{"addresses": numbered(5001, "198.18.@")}}), "more than 5000 ranges"},
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		b := source.NewBuilder()
		loadFields(t, c.object).Populate(b)
		planAll(t, b.Current())
		runtime.ReadMemStats(&after)
		megabytes, problem := (after.TotalAlloc-before.TotalAlloc)>>20, b.Current().LoadBalancing.Problem
		if megabytes > 150 || !strings.Contains(problem, c.problem) {
			t.Errorf("%s: %d MB allocated; the problem of the pools is %q", name, megabytes, problem)
		}
	}
}
