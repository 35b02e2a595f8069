package preflight

import (
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// frrExtrasConfigMap is the name of the ConfigMap whose contents MetalLB appends to the FRR configuration.
const frrExtrasConfigMap = "bgpextras"

// checkMetalLBSwitch reports what would change if minato replaced a running MetalLB.
func checkMetalLBSwitch(c *checker) {
	speakers := slices.DeleteFunc(c.replaceableSpeakers(), IsStopped)
	if len(speakers) == 0 {
		return
	}

	for _, d := range speakers {
		checkSpeaker(c, d)
	}
	checkFRRConfigurations(c)

	if c.LoadBalancers == nil || c.LoadBalancers.LoadBalancing == nil {
		return
	}

	config := c.LoadBalancers.LoadBalancing
	for _, n := range config.Notes {
		switch n.Reason {
		case model.InvalidConfig:
			c.addFinding(Blocks, LoadBalancer, "config", n.String(), "correct the object; minato would ignore it")
		case model.NotServed:
			c.addFinding(Differs, LoadBalancer, "config", n.String(), "")
		}
	}

	// Find the addresses that MetalLB has assigned, but that are in none of the pools that minato reads.
	plan := announce.New(c.LoadBalancers)
	addresses := plan.Announcements()
	var outsidePools []string
	for _, a := range addresses {
		if a.Reason != announce.NoPool {
			continue
		}
		if c.LoadBalancers.Service(a.Services[0]).LoadBalancer.StatusAuthor == model.AuthorMetalLB {
			outsidePools = append(outsidePools, describeAddress(a))
		}
	}
	c.addFindingFor(outsidePools, Blocks, LoadBalancer, "config", "these addresses are in no pool that minato reads: %s",
		"create an IPAddressPool and an advertisement for them")

	hasSpeaker := map[string]bool{}
	for _, n := range c.Nodes {
		hasSpeaker[n.Name] = slices.ContainsFunc(speakers, func(d *appsv1.DaemonSet) bool { return SchedulesOnNode(d, &n) })
	}

	compareWithMetalLB(c, speakers[0], plan, hasSpeaker)
	if len(config.Peers) > 0 {
		checkPeers(c, speakers, hasSpeaker)
		checkTrafficInterruptions(c, speakers, hasSpeaker, addresses)
	}
}

func describeAddress(a *announce.Announcement) string {
	return a.Addr.String() + " (" + a.Services[0].String() + ")"
}

// checkSpeaker reports speaker settings that block the switch or that minato does not follow.
func checkSpeaker(c *checker, speaker *appsv1.DaemonSet) {
	if owner := metav1.GetControllerOf(speaker); owner != nil {
		c.addFinding(Blocks, LoadBalancer, "managed",
			"the operator of "+owner.Kind+" "+owner.Name+" would start "+namespacedName(speaker)+" again",
			"scale the operator to 0, and switch with --force")
	}

	frrExtras := c.ConfigMaps.Data(speaker.Namespace, frrExtrasConfigMap)["extras"]
	if bgpMode(speaker) == frrMode && strings.TrimSpace(frrExtras) != "" {
		c.addFinding(Blocks, LoadBalancer, "frr",
			"minato has no FRR, so the configuration in ConfigMap "+speaker.Namespace+"/"+frrExtrasConfigMap+
				" would be lost", "do without it and delete the ConfigMap, or keep MetalLB")
	}

	excludedNodes := filterItems(c.Nodes, func(n *corev1.Node) bool {
		_, found := n.Labels[corev1.LabelNodeExcludeBalancers]
		return found
	})
	// If all nodes have the label, minato would announce nothing. compareWithMetalLB reports that case.
	if ignoresExcludeLBLabel(speaker) && len(excludedNodes) > 0 && len(excludedNodes) < len(c.Nodes) {
		c.addFinding(Differs, LoadBalancer, "nodes", "MetalLB ignores the label "+corev1.LabelNodeExcludeBalancers+
			", and minato does not", c.removeExcludeLabelAdvice())
	}
}

// checkFRRConfigurations reports FRRConfigurations that no speaker generated. Their sessions and routes would be lost,
// because frr-k8s is stopped together with the speakers.
func checkFRRConfigurations(c *checker) {
	var userDefined []string
	for _, o := range c.CustomObjects[frrConfigurations] {
		// A speaker generates one object for its own node, with a name that starts with "metallb-".
		node, _, _ := unstructured.NestedString(o.Object, "spec", "nodeSelector", "matchLabels", corev1.LabelHostname)
		if node == "" || !strings.HasPrefix(o.GetName(), "metallb-") {
			userDefined = append(userDefined, namespacedName(&o))
		}
	}
	if len(userDefined) > 0 && len(c.frrK8sDaemonSets()) > 0 {
		c.addFinding(Blocks, LoadBalancer, "frr", "frr-k8s stops with MetalLB, so the sessions and routes of these "+
			"FRRConfigurations would be lost: "+AbbreviateList(userDefined), "do without them and delete them, or keep MetalLB")
	}
}

// checkPeers reports how the BGP sessions would differ under minato. hasSpeaker is keyed by node name.
func checkPeers(c *checker, speakers []*appsv1.DaemonSet, hasSpeaker map[string]bool) {
	config := c.LoadBalancers.LoadBalancing
	var defaultPrefPeers, gracefulPeers, newBGPNodes []string
	for _, p := range config.Peers {
		lacksLocalPref := func(ad model.BGPAdvertisement) bool { return ad.AppliesToPeer(p.Name) && ad.LocalPref == 0 }
		poolLacksLocalPref := func(pool model.Pool) bool {
			return slices.ContainsFunc(pool.BGPAdvertisements, lacksLocalPref)
		}
		if p.Session.IsIBGP() && slices.ContainsFunc(config.Pools, poolLacksLocalPref) {
			defaultPrefPeers = append(defaultPrefPeers, p.Name)
		}
		if p.Session.GracefulRestart {
			gracefulPeers = append(gracefulPeers, p.Name)
		}
	}

	for _, n := range c.Nodes {
		if NeedsProxy(&n) && len(announce.NodeBGPPeers(c.LoadBalancers, n.Name)) > 0 && !hasSpeaker[n.Name] {
			newBGPNodes = append(newBGPNodes, n.Name)
		}
	}

	if len(defaultPrefPeers) > 0 && bgpMode(speakers[0]) == nativeMode {
		c.addFinding(Differs, LoadBalancer, "local-pref",
			"without localPref, MetalLB's native speaker sends the local preference "+
				"0, and minato 100, to the iBGP peers "+AbbreviateList(defaultPrefPeers)+
				". During the migration, they prefer the nodes that have been migrated",
			"set localPref in the BGPAdvertisements first")
	}

	c.addFindingFor(gracefulPeers, Note, LoadBalancer, "graceful-restart",
		"with graceful restart, the peers %s may keep the "+
			"routes of a node while its session is handed over. The node keeps forwarding, but a route in the router's table "+
			"does not show that the new session works", "")
	c.addFindingFor(newBGPNodes, Differs, LoadBalancer, "nodes",
		"these nodes have no speaker, but their agents will open BGP "+
			"sessions: %s", "to prevent that, set nodeSelectors in the BGPPeers")
}

// checkTrafficInterruptions reports how the switch interrupts traffic to the announced addresses.
func checkTrafficInterruptions(
	c *checker, speakers []*appsv1.DaemonSet, hasSpeaker map[string]bool, addresses []*announce.Announcement,
) {
	var singlePath, layer2 []string
	for _, a := range addresses {
		// Count the nodes that advertise the address. Only "exactly one" matters, so stop at two.
		advertisingNodes := 0
		for _, n := range c.Nodes {
			if hasSpeaker[n.Name] && len(a.Routes(n.Name)) > 0 {
				advertisingNodes++
				if advertisingNodes > 1 {
					break
				}
			}
		}

		if advertisingNodes == 1 {
			singlePath = append(singlePath, describeAddress(a))
		}
		if a.UsesLayer2() {
			layer2 = append(layer2, describeAddress(a))
		}
	}

	c.addFinding(Differs, LoadBalancer, "ecmp",
		"the routers lose the path through each node for some seconds. They then send "+
			"open connections to other nodes, which breaks them",
		"migrate when traffic is low; resilient hashing in the routers preserves the connections of the other nodes")
	c.addFindingFor(singlePath, Differs, LoadBalancer, "single-path",
		"only one node advertises these addresses, so they have no route for some seconds while that node is migrated: %s",
		"with externalTrafficPolicy Local, run their pods on two nodes")

	if len(layer2) == 0 {
		return
	}
	if slices.ContainsFunc(speakers, lacksMemberlist) {
		c.addFinding(Blocks, LoadBalancer, "layer2",
			"MetalLB runs without memberlist, so it would not notice that a speaker has "+
				"left, and these addresses could stay unannounced: "+AbbreviateList(layer2), "turn memberlist on in MetalLB")
	} else {
		c.addFinding(Differs, LoadBalancer, "layer2",
			"these layer 2 addresses stay announced, but can move to another node during "+
				"the migration, which breaks open connections: "+AbbreviateList(layer2), "")
	}
}

func lacksMemberlist(d *appsv1.DaemonSet) bool {
	return speakerSetting(d, "ml-labels", "METALLB_ML_LABELS") == ""
}
