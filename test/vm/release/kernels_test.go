//go:build linux

package release_test

import (
	"strings"
	"testing"

	"minato/test/kit/guest"
)

// The kernels of the guests do not count elements; see docs/reference/kernels.md.
var netlink = guest.Suite{Package: "minato/internal/sys/nfnl", Skip: "TestElementsAreCountedWithoutAList"}

// withoutServices are the tests on the real kernel that need no catch-all element.
var withoutServices = []guest.Suite{
	netlink,
	{Package: "minato/internal/dataplane/nftables/rules"},
	{Package: "minato/internal/dataplane/firewall", Tests: []string{"TestOpeningsThatAreThereAreNotWrittenAgain"}},
	{Package: "minato/internal/cluster/kubelet/cgroup"},
	{Package: "minato/internal/cluster/nodes", Tests: []string{"TestWhoIsSeenByWhom", "TestWhoIsSeenByWhomOverIPv6",
		"TestAPortOfTheNodeLeadsToThePod", "TestAPodSendsFromItsOwnAddressesOnly", "TestSegmentsFitAnUplinkThatShrinks",
		"TestPodsGoThroughTheVPNOfAPolicyRule", "TestOtherMachinesReachNoPodAndNoClusterIPOfAHostNode",
		"TestAPodOfAHostNodeSendsFromItsOwnAddressDespiteALooseRPFilter"}},
}

func bootWithSuites(t *testing.T, s guest.System, suites []guest.Suite) *guest.Guest {
	t.Helper()
	files := map[string]string{"minato": released(t, "minato-linux-"+s.Arch),
		"minato-agent": released(t, "minato-agent-linux-"+s.Arch)}
	s.Compile(t, files, suites...)
	g := guest.Boot(t, s, files)
	t.Log(g.Run(t, "$(command -v sudo) ln -s /mnt/minato /usr/bin; uname -srm"))
	return g
}

func TestLinux510(t *testing.T) {
	g := bootWithSuites(t, guest.Linux510, withoutServices)
	t.Run("both programs name the kernel", func(t *testing.T) {
		g.Run(t, "! minato up --detach", `^minato: kernel: Linux 5\.10\.\S+; boot Linux 5\.13 or newer\n$`)
		if out := g.Run(t, "! minato doctor", `boot Linux 5\.13`); strings.Contains(out, "modprobe") {
			t.Errorf("no module is missing, but doctor says:\n%s", out)
		}
		serveAPI(t, g)
		g.Run(t, "! timeout 120 "+agent, `this is Linux 5\.10\.\S+, but minato needs Linux 5\.13`)
	})
	g.Test(t, withoutServices...)
}

func TestLinux61(t *testing.T) {
	suites := append([]guest.Suite{{Package: "minato/test/kernel/dataplane"},
		{Package: "minato/internal/dataplane/policy/kernel"},
		{Package: "minato/internal/proxy/wire", Tests: []string{"TestALargeResponseIsAcknowledgedWithoutDelay"}},
		{Package: "minato/internal/proxy", Tests: []string{"TestHTTP3PassesTheSameFilters",
			"TestHTTP3ReachesOnlyTheRoutesOfItsGateway", "TestSourceRangesHoldForHTTP3AndForAClientThatMoves",
			"TestAStoppingProxyFinishesItsRequestsOverHTTP3", "TestATakenUDPPortIsReportedAndNotOffered",
			"TestAStreamEndsOnlyIfItsBackendAcknowledgesNothing", "TestABackendWithAClosedWindowKeepsItsTimeouts",
			"TestAStalledConnectionGetsNoNewRequests"}},
		{Package: "minato/internal/loadbalancer/announce/relay"}}, withoutServices...)
	bootWithSuites(t, guest.Linux61, suites).Test(t, suites...)
}

// TestArm64 runs the agent, and the packages that lay out messages for the kernel and the network.
func TestArm64(t *testing.T) {
	suites := []guest.Suite{netlink,
		{Package: "minato/internal/dns", Skip: "TestDocumentedExample"}} // the guest has no docs
	for _, name := range []string{"sys/xtables", "dataplane/nftables", "dataplane/nftables/assign",
		"dataplane/nftables/rules", "dataplane/nftables/kernel", "loadbalancer/announce/lan",
		"liveness/heartbeat", "dns/batch", "dns/server", "inspect/flows"} {
		suites = append(suites, guest.Suite{Package: "minato/internal/" + name})
	}
	m := machine{bootWithSuites(t, guest.Debian12Arm, suites)}
	m.Test(t, suites...)
	m.serveOutside(t)
	t.Run("minato-agent", func(t *testing.T) { runAgent(t, m) })
}

func TestMissingModules(t *testing.T) {
	release(t)
	files := guest.Linux61.Images(t, "busybox")
	files["minato"] = released(t, "minato-linux-"+guest.Linux61.Arch)
	files["minato-agent"] = released(t, "minato-agent-linux-"+guest.Linux61.Arch)
	m := machine{guest.Boot(t, guest.Linux61, files)}
	m.serveOutside(t)
	m.Run(t, `ln -s /mnt/minato /usr/bin; mkdir -p /etc/modprobe.d
		for module in nft_numgen nft_hash nft_fib_ipv4 nft_fib_ipv6 nft_dup_ipv4 nft_compat sctp overlay \
			inet_diag ip_tables; do
			echo install $module /bin/false >/etc/modprobe.d/$module.conf
		done`)
	const needed = "missing: module nft_numgen: .*; modprobe nft_numgen "
	m.Run(t, "! minato up --detach", needed)

	serveAPI(t, m.Guest)
	m.Run(t, "! timeout 120 "+agent, "neither nft_numgen nor nft_hash")
	m.Run(t, "/mnt/minato-agent --cleanup")

	// What is left is like the kernel 5.15 of WSL2.
	m.Run(t, "mv /etc/modprobe.d/nft_numgen.conf .; minato doctor", "modprobe nft_dup_ipv4", "modprobe nft_compat",
		"modprobe sctp", "modprobe overlay")
	m.Run(t, "minato up --detach --nodes 2", "ready in")
	m.Run(t, loadImages)
	m.create(t, "site.yaml")
	servesPods(t, m)

	m.Run(t, "minato down; mv nft_numgen.conf /etc/modprobe.d")
	m.Await(t, "rmmod nft_numgen")
	m.Run(t, "! minato up --detach", needed) // as after an upgrade of the kernel
}
