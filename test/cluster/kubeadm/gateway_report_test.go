//go:build linux

package kubeadm

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

var gatewayProfiles = []string{"GATEWAY-HTTP", "GATEWAY-GRPC", "GATEWAY-TLS", "GATEWAY-TCP", "GATEWAY-UDP"}

// gatewayResults are the core or the extended results of a profile in upstream's report.
type gatewayResults struct {
	Statistics          struct{ Passed, Failed, Skipped int }
	UnsupportedFeatures []string
}

// declinedFeatures are the features that minato does not claim; docs/reference/gateway.md gives the reasons.
var declinedFeatures = []string{
	"ClusterTrustBundle", "GatewayAddressRoutability", "GatewayAddressRoutabilityCluster", "GatewayListenerFilters",
	"HTTPRouteExternalAuth", "HTTPRouteExternalAuthForwardBody", "HTTPRouteExternalAuthHTTP",
}

// gatewayFaults lists the reasons why a report is not good enough. The suite itself also ends well if it skips tests,
// or if it runs none. A whole run must have every profile, and every feature but the declined ones.
func gatewayFaults(report string, whole bool) (faults []string) {
	var read struct {
		Profiles []struct {
			Name           string
			Core, Extended gatewayResults
		}
	}
	if err := yaml.Unmarshal([]byte(report), &read); err != nil {
		return []string{"read the report: " + err.Error()}
	}
	passed, missing := 0, slices.Clone(gatewayProfiles)
	for _, p := range read.Profiles {
		core, more := p.Core.Statistics, p.Extended.Statistics
		passed += core.Passed + more.Passed
		if failed, skipped := core.Failed+more.Failed, core.Skipped+more.Skipped; failed+skipped > 0 {
			faults = append(faults, fmt.Sprintf("%s: %d failed, %d skipped", p.Name, failed, skipped))
		}
		isDeclined := func(feature string) bool { return slices.Contains(declinedFeatures, feature) }
		if lacking := slices.DeleteFunc(p.Extended.UnsupportedFeatures, isDeclined); whole && len(lacking) > 0 {
			faults = append(faults, fmt.Sprintf("%s lacks the features %v", p.Name, lacking))
		}
		if core.Passed > 0 && more.Passed > 0 {
			missing = slices.DeleteFunc(missing, func(name string) bool { return name == p.Name })
		}
	}
	if passed == 0 {
		return append(faults, "no test has passed")
	}
	if whole && len(missing) > 0 {
		faults = append(faults, fmt.Sprintf("the profiles %v have not passed", missing))
	}
	return faults
}

func TestOnlyACompleteGatewayReportIsGoodEnough(t *testing.T) {
	good := "profiles:\n"
	for _, name := range gatewayProfiles {
		good += "- {name: " + name + ", core: {statistics: {Passed: 2}}, extended: {statistics: {Passed: 1}}}\n"
	}
	for _, c := range []struct{ old, new, want string }{
		{"", "", ""},
		{"Passed: 2", "Passed: 2, Failed: 1", "GATEWAY-HTTP: 1 failed, 0 skipped"},
		{"Passed: 1", "Passed: 1, Skipped: 3", "GATEWAY-HTTP: 0 failed, 3 skipped"},
		{"extended: {", "extended: {unsupportedFeatures: [A, ClusterTrustBundle], ", "GATEWAY-HTTP lacks the features [A]"},
		{"Passed: 1", "", "the profiles [GATEWAY-HTTP] have not passed"},
		{"GATEWAY-UDP", "MESH-HTTP", "the profiles [GATEWAY-UDP] have not passed"},
		{good, "", "no test has passed"},
	} {
		got := strings.Join(gatewayFaults(strings.Replace(good, c.old, c.new, 1), true), "; ")
		if got != c.want {
			t.Errorf("with %q in place of %q: got %q, want %q", c.new, c.old, got, c.want)
		}
	}
}
