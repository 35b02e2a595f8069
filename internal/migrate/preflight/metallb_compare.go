package preflight

import (
	"cmp"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
	"minato/internal/sys/version"
)

// speakerVersion returns the release of a speaker, such as v0.14.9; empty if neither its image nor its labels tell.
func speakerVersion(d *appsv1.DaemonSet) string {
	image, _, _ := strings.Cut(speakerContainer(d).Image, "@")
	_, tag, _ := strings.Cut(path.Base(image), ":")
	for _, release := range []string{tag, d.Labels["app.kubernetes.io/version"]} {
		if version.IsOlder(release, "1.0") {
			return release
		}
	}
	return ""
}

// snapshotForSpeaker returns a snapshot with which minato would plan what a speaker announces today. An unknown release may
// be an old one.
func snapshotForSpeaker(s *model.Snapshot, d *appsv1.DaemonSet) *model.Snapshot {
	release := speakerVersion(d)
	config := *s.LoadBalancing
	if bgpMode(d) != nativeMode && (release == "" || version.IsOlder(release, "0.15")) {
		config.Peers = slices.Clone(config.Peers)
		for i := range config.Peers {
			config.Peers[i].Session.DualStack = config.Peers[i].Session.DualStack || !config.Peers[i].DisableMP
		}
	}

	return s.Edit(func(e *model.Editor) {
		e.SetLoadBalancing(&config)
		for n := range s.Nodes() {
			if n.NoLoadBalancers && ignoresExclusion(d) {
				included := *n
				included.NoLoadBalancers = false
				e.SetNode(&included)
			}
		}
	})
}

// ignoresExclusion reports whether a speaker announces from nodes that are excluded from load balancers.
func ignoresExclusion(d *appsv1.DaemonSet) bool {
	return speakerSetting(d, "ignore-exclude-lb", "") == "true" || version.IsOlder(speakerVersion(d), "0.14")
}

// peerRoute is a route as a peer has it, from whichever node.
type peerRoute struct {
	peer   string
	prefix netip.Prefix
}

// advertisedRoutes returns the routes that some nodes advertise for an address. With whole, an aggregate has the length that
// its advertisement says, as in MetalLB.
func advertisedRoutes(a *announce.Announcement, nodes []string, fullAggregate bool) map[peerRoute]bool {
	routes := map[peerRoute]bool{}
	for _, node := range nodes {
		for _, r := range a.Routes(node) {
			length := r.Advertisement.Length4
			if fullAggregate {
				if a.Addr.Is6() {
					length = r.Advertisement.Length6
				}
				r.Prefix = netip.PrefixFrom(a.Addr, length).Masked()
			}
			routes[peerRoute{r.Peer, r.Prefix}] = true
		}
	}
	return routes
}

// metalLBComparison finds what MetalLB has in force today, and minato would not.
type metalLBComparison struct {
	*checker
	after          *announce.Plan
	nodes          []string
	namesByFinding map[[2]string][]string // the names for each text and advice
}

func (c metalLBComparison) recordLoss(name, text, advice string) {
	if key := [2]string{text, advice}; !slices.Contains(c.namesByFinding[key], name) {
		c.namesByFinding[key] = append(c.namesByFinding[key], name)
	}
}

// compareWithMetalLB blocks the switch for each address and each route that it would change.
func compareWithMetalLB(parent *checker, speaker *appsv1.DaemonSet, after *announce.Plan, hasSpeaker map[string]bool) {
	c := metalLBComparison{parent, after, slices.Sorted(maps.Keys(hasSpeaker)), map[[2]string][]string{}}
	c.compareAddresses()
	speakerNodes := slices.DeleteFunc(slices.Clone(c.nodes), func(node string) bool { return !hasSpeaker[node] })
	for _, before := range announce.New(snapshotForSpeaker(c.LoadBalancers, speaker)).Announcements() {
		c.compareAnnouncement(before, speakerNodes, cmp.Or(speakerVersion(speaker), "of an unknown release"))
	}

	if len(c.namesByFinding) == 0 {
		c.compareStatuses()
	}

	for _, key := range slices.SortedFunc(maps.Keys(c.namesByFinding), func(a, b [2]string) int {
		return cmp.Compare(a[0], b[0])
	}) {
		c.addFindingFor(c.namesByFinding[key], Blocks, LoadBalancer, "changes", key[0], key[1])
	}
}

func (c metalLBComparison) compareAddresses() {
	plan := ipam.Allocate(c.LoadBalancers, nil)
	if plan == nil {
		return
	}
	for _, d := range plan.Decisions {
		for _, addr := range d.PreviousAddrs {
			if a := c.after.Lookup(addr); !slices.Contains(d.Addrs, addr) && a != nil && a.Reason != announce.NoPool {
				c.recordLoss(addr.String()+" ("+d.Service.String()+": "+d.ReleaseReason+")", "these Services would lose an address: %s",
					"change the Service or its pool, so that the address fits both")
			}
		}
	}
}

func (c metalLBComparison) compareAnnouncement(before *announce.Announcement, speakerNodes []string, release string) {
	after := c.after.Lookup(before.Addr)
	if before.Node != "" && after.Node == "" {
		c.recordLoss(describeAddress(before), "no node would announce these addresses on the LAN any more: %s", c.removeExclusionAdvice())
	}

	kept := advertisedRoutes(after, c.nodes, false)
	planned := advertisedRoutes(after, c.nodes, true)
	for _, r := range slices.SortedFunc(maps.Keys(advertisedRoutes(before, speakerNodes, true)), func(a, b peerRoute) int {
		return cmp.Or(cmp.Compare(a.peer, b.peer), a.prefix.Bits()-b.prefix.Bits())
	}) {
		name := r.prefix.String() + " to peer " + r.peer
		carries := func(p model.BGPPeer) bool { return p.Name == r.peer && p.Session.CarriesFamily(before.Addr.Is6()) }
		switch {
		case kept[r]:
		case planned[r]:
			c.recordLoss(name, "minato would advertise longer prefixes for these routes, which reach beyond their pool: %s",
				"make sure that the routers accept them, and switch with --force")
		case !slices.ContainsFunc(c.LoadBalancers.LoadBalancing.Peers, carries):
			c.recordLoss(name, "MetalLB "+release+" sends these routes over a session of the other IP family, and minato "+
				"would not: %s", "set dualStackAddressFamily in these BGPPeers, which needs the CRDs of MetalLB v0.15 or of "+
				"minato; if the routers do not use these routes, set disableMP")
		default:
			c.recordLoss(name, "no node would advertise these routes any more: %s", c.removeExclusionAdvice())
		}
	}
}

// compareStatuses takes MetalLB's own word for what it announces, which also covers differences that are not known
// here.
func (c metalLBComparison) compareStatuses() {
	const advice = "`minato explain ADDRESS:PORT --from lan` says why; if the status object is outdated, delete it"
	for _, kind := range []string{layer2Statuses, bgpStatuses} {
		for _, o := range c.CustomObjects[kind] {
			field := func(name string) string {
				text, _, _ := unstructured.NestedString(o.Object, "status", name)
				return text
			}

			s := c.LoadBalancers.Service(model.ServiceName{Namespace: field("serviceNamespace"), Name: field("serviceName")})
			if s == nil || o.GetNamespace() != c.PoolNamespace() {
				continue
			}

			peers, _, _ := unstructured.NestedStringSlice(o.Object, "status", "peers")
			for _, p := range c.LoadBalancers.LoadBalancing.Peers { // the status also names those of the other IP family
				if !slices.ContainsFunc(s.LoadBalancerAddrs, func(a netip.Addr) bool { return p.Session.CarriesFamily(a.Is6()) }) {
					peers = slices.DeleteFunc(peers, func(name string) bool { return name == p.Name })
				}
			}

			onLAN, idle := false, true
			for _, addr := range s.LoadBalancerAddrs {
				if a := c.after.Lookup(addr); a != nil && a.Reason != announce.NoEndpoint && a.Reason != announce.NoPool {
					onLAN = onLAN || a.Node != ""
					idle = false
					for _, r := range a.Routes(field("node")) {
						peers = slices.DeleteFunc(peers, func(p string) bool { return p == r.Peer })
					}
				}
			}

			switch {
			case idle:
			case kind == layer2Statuses && !onLAN:
				c.recordLoss(s.Name.String(), "MetalLB says that it announces these Services on the LAN, and minato would not: %s",
					advice)
			case len(peers) > 0:
				c.recordLoss(s.Name.String()+" from "+field("node")+" to "+strings.Join(peers, " and "),
					"MetalLB says that it advertises these Services, and minato would not: %s", advice)
			}
		}
	}
}
