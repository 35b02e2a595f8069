//go:build linux

package compare

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/proxy"
)

// gatewayProxy is an implementation of the Gateway API. Its class and its Gateway are both named class.
type gatewayProxy struct {
	name, class, controller string
	program                 string
	args                    func(kubeconfig string) []string // of the whole command, which runs program
}

// listenerPort is the port of every Gateway. Traefik listens at it, and minato at the targetPort that it has chosen.
const listenerPort = 7000

// The names of the proxies in the tables.
const (
	minatoName  = "minato"
	traefikName = "traefik"
	tunedName   = "traefik, tuned"
)

func minatoGateway() gatewayProxy {
	agent := program("minato-agent")
	args := func(kubeconfig string) []string {
		return []string{"env", "POD_NAME=bench", "POD_IPS=" + nodeAddr, agent, "--workload", "ingress",
			"--kubeconfig", kubeconfig}
	}
	return gatewayProxy{minatoName, model.DefaultGatewayClass, model.GatewayController, agent, args}
}

func traefikGateway(name string, flags ...string) gatewayProxy {
	args := func(kubeconfig string) []string {
		// If the test runs in a pod, Traefik would prefer that pod's cluster to the kubeconfig.
		return append([]string{"env", "-u", "KUBERNETES_SERVICE_HOST", "KUBECONFIG=" + kubeconfig, "traefik",
			"--global.checkNewVersion=false", "--providers.kubernetesGateway",
			"--entryPoints.web.address=:" + strconv.Itoa(listenerPort)}, flags...)
	}
	return gatewayProxy{name, "traefik", "traefik.io/gateway-controller", "traefik", args}
}

// tunedTraefik does not wait 2 s between two configurations, and does not make an RSA key for each of them.
func tunedTraefik(t *testing.T) gatewayProxy {
	dir := t.TempDir()
	cert := filepath.Join(dir, "certificate.pem")
	if _, err := proxy.LoadOrCreateCertificate(cert); err != nil {
		t.Fatal(err)
	}
	store := fmt.Sprintf("tls: {stores: {default: {defaultCertificate: {certFile: %[1]q, keyFile: %[1]q}}}}", cert)
	return traefikGateway(tunedName, "--providers.providersThrottleDuration=0",
		"--providers.file.filename="+write(dir, "tls.yaml", store))
}

// TestGateway measures what the conformance suite of the Gateway API leaves out. bench/RESULTS.md has the method.
func TestGateway(t *testing.T) {
	needPrograms(t)
	pattern, err := regexp.Compile(*casePattern)
	if err != nil {
		t.Fatalf("read -cases: %v", err)
	}
	var names []string
	cases := selectCases([]gatewayCase{{"add", compareAdditions}, {"edit", compareEdits}, {"memory", compareRouteMemory},
		{"request", compareRouteRequests}}, pattern, &names)
	if len(cases) == 0 {
		t.Fatalf("-cases matches none of these:\n%s", strings.Join(names, "\n"))
	}
	proxies := slices.DeleteFunc([]gatewayProxy{minatoGateway(), traefikGateway(traefikName), tunedTraefik(t)},
		func(p gatewayProxy) bool { return !peer{name: p.name}.wanted() })
	if len(proxies) == 0 {
		t.Fatal("-peers matches neither minato nor traefik")
	}
	findProgram(t, "h2load", "--version", "Debian's package nghttp2-client")
	findProgram(t, "nginx", "-V", "the package nginx of conda-forge, or Debian's older one")
	if proxies[len(proxies)-1].name != minatoName {
		findProgram(t, "traefik", "version", "the package traefik of conda-forge, or a release from traefik.io")
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) { c.compare(t, proxies) })
	}
}

type gatewayCase struct {
	name    string
	compare func(*testing.T, []gatewayProxy)
}

func (c gatewayCase) String() string { return c.name }

// atDefaults leaves out the tuned Traefik, for the cases in which no route changes.
func atDefaults(proxies []gatewayProxy) []gatewayProxy {
	return slices.DeleteFunc(slices.Clone(proxies), func(p gatewayProxy) bool { return p.name == tunedName })
}

// parseCounts reads a flag with growing numbers of routes.
func parseCounts(t *testing.T, list string) (all []int) {
	t.Helper()
	last := 1 // the route that every Gateway starts with
	for text := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n <= last {
			t.Fatalf("%q is not a list of growing numbers above 1", list)
		}
		all, last = append(all, n), n
	}
	return all
}

// ratio prints "-" if -peers has left out the base.
func ratio[T ~int64 | ~float64](v, base T) string {
	if base == 0 {
		return "-"
	}
	return strconv.FormatFloat(float64(v)/float64(base), 'g', 3, 64)
}
