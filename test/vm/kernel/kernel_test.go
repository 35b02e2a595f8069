//go:build linux

// Package kernel_test is the part of test/vm that `make ci` runs: Debian 12's kernel with its modules and cgroups v2,
// without systemd.
package kernel_test

import (
	"strings"
	"testing"

	"minato/test/kit/guest"
	"minato/test/kit/testenv"
)

// suites install every kind of rule in both families: those for Services, policies, nodes, host ports and others.
var suites = []guest.Suite{
	{Package: "minato/internal/dataplane/nftables/rules", Tests: []string{"TestTheKernelAcceptsEveryKindOfRule"}},
	{Package: "minato/internal/sys/nfnl", Tests: []string{"TestAFlowIsFoundByItsReplyAndDeleted"}},
	{Package: "minato/test/kernel/dataplane", Tests: []string{"TestIPv6", "TestNodePortsAtAllAddresses",
		"TestAConnectionThatBeganBeforeTheRulesGetsThrough", "TestBothEndsOfADrainedConnectionAreReset",
		"TestClientsOfADeadNodeAreReset", "TestAConnectionFromBeforeARebootIsReset",
		"TestSourceRangesCloseEveryExternalAddressToStrangers", "TestAGuardedNodePortFollowsTheNodesAndSurvivesARestart",
		"TestOpenConnectionsWorkAfterAFlushWithoutAnyRepair"}},
	{Package: "minato/internal/loadbalancer/announce/relay",
		Tests: []string{"TestAConnectionGoesOnWhenItsAddressMoves", "TestAFlushedSetIsRestored"}},
	{Package: "minato/internal/liveness/heartbeat",
		Tests: []string{"TestObserversTellAPulledCableFromAHandover", "TestANodeWithoutItsAgentSaysSo"}},
	{Package: "minato/test/kernel/dsr",
		Tests: []string{"TestConnectionsSurviveTheAnnouncingNode", "TestPacketTooBigFindsItsConnection",
			"TestPassedPacketsLeaveThroughTheQueueFQ", "TestRelayedConnectionsSurviveAReloadOfTheFirewall",
			"TestTheBlackholeRoutesGoWithTheLastPort"}},
	{Package: "minato/internal/dataplane/policy/kernel",
		Tests: []string{"TestEveryKindOfRuleInBothFamilies", "TestAssociationsOfSCTP",
			"TestAFlowOfAnyOtherProtocolEndsToo"}},
	{Package: "minato/internal/dataplane/firewall", Tests: []string{"TestOpeningsThatAreThereAreNotWrittenAgain"}},
	{Package: "minato/internal/cluster/nodes",
		Tests: []string{"TestAFirewallThatDropsLetsThroughWhatServicesOfAHostNodeSend",
			"TestTheRoutesToTheNodesComeBackAsTheKernelMadeThem", "TestTheGuardSurvivesAFlushOfTheRuleset"}},
}

const web = `
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  containers:
  - name: web
    image: busybox
    command: [sh, -c, 'echo hello >/tmp/index.html; exec httpd -f -h /tmp']
    ports: [{containerPort: 80, hostPort: 8080}]
    resources: {limits: {memory: 64Mi}}
---
apiVersion: v1
kind: Service
metadata: {name: four}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: six}
spec: {selector: {app: web}, ports: [{port: 80}], ipFamilies: [IPv6]}
`

// container runs minato as the first process of a container with cgroups of version 2. inside runs a script there.
const container = `mkdir /sys/fs/cgroup/box; echo +cpu +memory >/sys/fs/cgroup/cgroup.subtree_control
unshare --net --pid --fork --mount-proc bash -ec 'echo 0 >/sys/fs/cgroup/box/cgroup.procs
	exec unshare --cgroup sh -ec "umount /sys/fs/cgroup; mount -t cgroup2 cgroup /sys/fs/cgroup
	ip link set lo up; exec minato up --nodes 1"' \
	>/tmp/log 2>&1 &
echo $! >/tmp/unshare`

const inside = `first=$(pgrep -P $(cat /tmp/unshare)); minato() { nsenter -t $first -a minato "$@"; }; `

func TestTheKernelOfDebian12(t *testing.T) {
	minato := testenv.Minato(t)
	files := guest.Linux61.Images(t, "busybox")
	files["minato"] = minato
	guest.Linux61.Compile(t, files, suites...)
	g := guest.Boot(t, guest.Linux61, files)
	g.Run(t, "ln -s /mnt/minato /usr/bin; uname -r; cat /sys/fs/cgroup/cgroup.controllers", `^6\.1\.`, `\bmemory\b`)

	// This comes first, so that minato finds none of its modules loaded.
	t.Run("a pod answers at the names of its Services, without numgen and fib and with them", func(t *testing.T) {
		g.Run(t, `mkdir -p /etc/modprobe.d
			printf 'install nft_%s /bin/false\n' numgen fib_ipv4 fib_ipv6 >/etc/modprobe.d/desktop.conf`)
		g.Run(t, "minato up --detach --nodes 1 --ip-family dual", "ready in")
		g.Run(t, "minato image load /mnt/busybox.tar")
		g.Await(t, "k get serviceaccount default")
		g.Run(t, "k create --validate=false -f - <<'END'"+web+"END")
		g.Run(t, "k wait --for=condition=Ready pod/web --timeout=5m")
		const ask = `k exec web -- sh -ec 'for name in four six 172.30.0.11:8080; do timeout 30 wget -qO- $name; done
			cat /sys/fs/cgroup/memory.max'; ls /sys/module | grep -E 'nft_(hash|numgen|fib_ipv6)'`
		g.Await(t, ask, "^(hello\n){3}67108864\nnft_hash\n$")
		g.Run(t, "rm /etc/modprobe.d/desktop.conf; minato up --detach --replace")
		g.Await(t, ask, "^(hello\n){3}67108864\nnft_fib_ipv6\nnft_hash\nnft_numgen\n$")
		g.Await(t, "minato status")
		g.Run(t, "test ! -e /sys/module/br_netfilter; ! grep bridge /var/lib/minato/minato/minato.log")
		g.Run(t, "! dmesg | grep noswap") // a refused option of a volume in memory
		g.Run(t, "minato delete")
		g.Run(t, "nft list tables; find /sys/fs/cgroup -name 'minato*'", "^$")
	})
	t.Run("a pod gets its limit in a container", func(t *testing.T) {
		g.Run(t, container)
		g.Run(t, `while [ -e /proc/$(cat /tmp/unshare) ] && ! grep -q 'ready in' /tmp/log; do sleep 1; done
			cat /tmp/log`, "ready in")
		g.Run(t, inside+"minato image load /mnt/busybox.tar")
		g.Await(t, inside+"k get serviceaccount default")
		g.Run(t, inside+"k create --validate=false -f - <<'END'"+strings.Split(web, "---")[0]+"END")
		g.Await(t, inside+"k exec web -- cat /sys/fs/cgroup/memory.max", "^67108864\n$")
		g.Run(t, inside+"kill -KILL $first")
		g.Await(t, "cat /sys/fs/cgroup/box/cgroup.events", "populated 0")
	})
	g.Run(t, `modprobe -r nft_dup_ipv4; echo 'install nft_dup_ipv4 /bin/false' >/etc/modprobe.d/no-dup.conf`)
	g.Test(t, guest.Suite{Package: "minato/test/kernel/dsr", Tests: []string{"TestWithoutDupTheServiceIsPlainLocal"}})
	g.Run(t, "rm /etc/modprobe.d/no-dup.conf; modprobe tun") // without udev, nothing loads it on demand
	g.Test(t, suites...)
}
