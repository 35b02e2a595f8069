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

// speakerVersion returns a speaker's version, such as v0.14.9, from its image tag or its labels. It returns "" if
// neither has one.
func speakerVersion(d *appsv1.DaemonSet) string {
	image, _, _ := strings.Cut(speakerContainer(d).Image, "@")
	_, tag, _ := strings.Cut(path.Base(image), ":")
	for _, release := range []string{tag, d.Labels["app.kubernetes.io/version"]} {
		// All MetalLB releases are 0.x. IsOlder is false for a tag that is not a version, such as "latest".
		if version.IsOlder(release, "1.0") {
			return release
		}
	}
	return ""
}

// snapshotForSpeaker returns a copy of s that imitates the behaviour of the installed MetalLB release. Planning
// announcements from that copy shows what MetalLB announces today. An unknown release is treated as older than v0.15.
func snapshotForSpeaker(s *model.Snapshot, d *appsv1.DaemonSet) *model.Snapshot {
	release := speakerVersion(d)
	config := *s.LoadBalancing
	// Before v0.15, the FRR modes send both IP families over every session, unless disableMP is set.
	if bgpMode(d) != nativeMode && (release == "" || version.IsOlder(release, "0.15")) {
		config.Peers = slices.Clone(config.Peers)
		for i := range config.Peers {
			config.Peers[i].Session.DualStack = config.Peers[i].Session.DualStack || !config.Peers[i].DisableMP
		}
	}

	return s.Edit(func(e *model.Editor) {
		e.SetLoadBalancing(&config)
		for n := range s.Nodes() {
			if n.ExcludedFromLoadBalancers && ignoresExcludeLBLabel(d) {
				included := *n
				included.ExcludedFromLoadBalancers = false
				e.SetNode(&included)
			}
		}
	})
}

// ignoresExcludeLBLabel reports whether a speaker announces from nodes that are excluded from load balancers.
func ignoresExcludeLBLabel(d *appsv1.DaemonSet) bool {
	return speakerSetting(d, "ignore-exclude-lb", "") == "true" || version.IsOlder(speakerVersion(d), "0.14")
}

// peerRoute identifies a route by its peer and prefix, regardless of the node that advertises it.
type peerRoute struct {
	peer   string
	prefix netip.Prefix
}

// prefixLengthMode selects whose rule sets the prefix length of an aggregated BGP route.
type prefixLengthMode int

const (
	minatoPrefixLength  prefixLengthMode = iota // never a wider prefix than the pool
	metalLBPrefixLength                         // the BGPAdvertisement's aggregationLength
)

// advertisedRoutes returns the set of routes that the given nodes advertise for an address.
func advertisedRoutes(a *announce.Announcement, nodes []string, mode prefixLengthMode) map[peerRoute]bool {
	routes := map[peerRoute]bool{}
	for _, node := range nodes {
		for _, r := range a.Routes(node) {
			length := r.Advertisement.AggregationLengthV4
			if mode == metalLBPrefixLength {
				if a.Addr.Is6() {
					length = r.Advertisement.AggregationLengthV6
				}
				r.Prefix = netip.PrefixFrom(a.Addr, length).Masked()
			}
			routes[peerRoute{peer: r.Peer, prefix: r.Prefix}] = true
		}
	}
	return routes
}

// metalLBComparison finds the addresses and routes that MetalLB announces today and minato would not.
type metalLBComparison struct {
	*checker
	minatoPlan     *announce.Plan // minato's plan after the switch
	nodes          []string
	namesByFinding map[lossFinding][]string
}

// lossFinding is the message shared by all addresses or routes that would be lost for the same reason.
type lossFinding struct {
	text, advice string
}

// recordLoss adds the name of a lost address or route to the finding with the given text and advice.
func (c metalLBComparison) recordLoss(name, text, advice string) {
	finding := lossFinding{text: text, advice: advice}
	if !slices.Contains(c.namesByFinding[finding], name) {
		c.namesByFinding[finding] = append(c.namesByFinding[finding], name)
	}
}

// compareWithMetalLB adds blocking findings for the addresses and routes that the switch would change.
func compareWithMetalLB(parent *checker, speaker *appsv1.DaemonSet, after *announce.Plan, hasSpeaker map[string]bool) {
	c := metalLBComparison{
		checker:        parent,
		minatoPlan:     after,
		nodes:          slices.Sorted(maps.Keys(hasSpeaker)),
		namesByFinding: map[lossFinding][]string{},
	}
	c.compareAddresses()

	speakerNodes := slices.DeleteFunc(slices.Clone(c.nodes), func(node string) bool { return !hasSpeaker[node] })
	metalLBPlan := announce.New(snapshotForSpeaker(c.LoadBalancers, speaker))
	for _, before := range metalLBPlan.Announcements() {
		c.compareAnnouncement(before, speakerNodes, cmp.Or(speakerVersion(speaker), "of an unknown release"))
	}

	// Check MetalLB's status objects only if nothing was found so far, because they would report the same losses again.
	if len(c.namesByFinding) == 0 {
		c.compareStatuses()
	}

	byText := func(a, b lossFinding) int { return cmp.Compare(a.text, b.text) }
	for _, finding := range slices.SortedFunc(maps.Keys(c.namesByFinding), byText) {
		c.addFindingFor(c.namesByFinding[finding], Blocks, LoadBalancer, "changes", finding.text, finding.advice)
	}
}

// compareAddresses records the addresses that minato's allocator would take away from their Services.
func (c metalLBComparison) compareAddresses() {
	plan := ipam.Allocate(c.LoadBalancers, nil)
	if plan == nil {
		return
	}

	for _, d := range plan.Decisions {
		for _, addr := range d.PreviousAddrs {
			a := c.minatoPlan.Lookup(addr)
			inPool := a != nil && a.Reason != announce.NoPool
			if inPool && !slices.Contains(d.Addrs, addr) {
				c.recordLoss(addr.String()+" ("+d.Service.String()+": "+d.ReleaseReason+")",
					"these Services would lose an address: %s",
					"change the Service or its pool, so that the address fits both")
			}
		}
	}
}

// compareAnnouncement records the layer 2 announcement and the BGP routes that one address would lose in the switch.
func (c metalLBComparison) compareAnnouncement(before *announce.Announcement, speakerNodes []string, release string) {
	after := c.minatoPlan.Lookup(before.Addr)
	if before.Node != "" && after.Node == "" {
		c.recordLoss(describeAddress(before), "no node would announce these addresses on the LAN any more: %s",
			c.removeExcludeLabelAdvice())
	}

	// Compare MetalLB's current routes with minato's. keptWithSameLength holds the routes that minato would advertise if
	// it used MetalLB's prefix lengths.
	kept := advertisedRoutes(after, c.nodes, minatoPrefixLength)
	keptWithSameLength := advertisedRoutes(after, c.nodes, metalLBPrefixLength)
	current := advertisedRoutes(before, speakerNodes, metalLBPrefixLength)
	byPeerAndLength := func(a, b peerRoute) int {
		return cmp.Or(cmp.Compare(a.peer, b.peer), a.prefix.Bits()-b.prefix.Bits())
	}

	for _, r := range slices.SortedFunc(maps.Keys(current), byPeerAndLength) {
		name := r.prefix.String() + " to peer " + r.peer
		peerCarriesFamily := func(p model.BGPPeer) bool {
			return p.Name == r.peer && p.Session.CarriesFamily(before.Addr.Is6())
		}
		switch {
		// minato advertises the same route.
		case kept[r]:
		case keptWithSameLength[r]:
			c.recordLoss(name, "minato would advertise longer prefixes for these routes, which reach beyond their pool: %s",
				"make sure that the routers accept them, and switch with --force")
		case !slices.ContainsFunc(c.LoadBalancers.LoadBalancing.Peers, peerCarriesFamily):
			c.recordLoss(name, "MetalLB "+release+" sends these routes over a session of the other IP family, and minato "+
				"would not: %s", "set dualStackAddressFamily in these BGPPeers, which needs the CRDs of MetalLB v0.15 or of "+
				"minato; if the routers do not use these routes, set disableMP")
		default:
			c.recordLoss(name, "no node would advertise these routes any more: %s", c.removeExcludeLabelAdvice())
		}
	}
}

// compareStatuses compares minato's plan with MetalLB's ServiceL2Status and ServiceBGPStatus objects. This catches
// differences that the other comparisons do not model.
func (c metalLBComparison) compareStatuses() {
	for _, resource := range []string{layer2Statuses, bgpStatuses} {
		for _, status := range c.CustomObjects[resource] {
			c.compareStatus(resource, status)
		}
	}
}

// compareStatus records a loss if MetalLB's status object shows an announcement that minato would not make.
func (c metalLBComparison) compareStatus(resource string, status unstructured.Unstructured) {
	const advice = "`minato explain ADDRESS:PORT --from lan` says why; if the status object is outdated, delete it"
	field := func(name string) string {
		text, _, _ := unstructured.NestedString(status.Object, "status", name)
		return text
	}

	svc := c.LoadBalancers.Service(model.ServiceName{Namespace: field("serviceNamespace"), Name: field("serviceName")})
	if svc == nil || status.GetNamespace() != c.PoolNamespace() {
		return
	}

	// Find the BGP peers that would lose the Service. The status also lists peers of the other IP family, which get no
	// route for it even today, so drop those first.
	lostPeers, _, _ := unstructured.NestedStringSlice(status.Object, "status", "peers")
	for _, p := range c.LoadBalancers.LoadBalancing.Peers {
		carriesFamily := func(a netip.Addr) bool { return p.Session.CarriesFamily(a.Is6()) }
		if !slices.ContainsFunc(svc.LoadBalancerAddrs, carriesFamily) {
			lostPeers = slices.DeleteFunc(lostPeers, func(name string) bool { return name == p.Name })
		}
	}

	// Then drop the peers to which minato would advertise the Service. Skip addresses without an endpoint or a pool.
	var active, onLAN bool
	for _, addr := range svc.LoadBalancerAddrs {
		a := c.minatoPlan.Lookup(addr)
		if a == nil || a.Reason == announce.NoEndpoint || a.Reason == announce.NoPool {
			continue
		}

		active = true
		onLAN = onLAN || a.Node != ""
		for _, r := range a.Routes(field("node")) {
			lostPeers = slices.DeleteFunc(lostPeers, func(name string) bool { return name == r.Peer })
		}
	}
	if !active {
		return
	}

	switch {
	case resource == layer2Statuses && !onLAN:
		c.recordLoss(svc.Name.String(),
			"MetalLB says that it announces these Services on the LAN, and minato would not: %s", advice)
	case len(lostPeers) > 0:
		c.recordLoss(svc.Name.String()+" from "+field("node")+" to "+strings.Join(lostPeers, " and "),
			"MetalLB says that it advertises these Services, and minato would not: %s", advice)
	}
}
