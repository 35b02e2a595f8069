package metallb

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
)

// bgpState holds the BGP custom resources, and the peers and advertisements resolved from them.
type bgpState struct {
	peers, advertisements, profiles, communities lastValidVersions[*BGPObject]

	resolvedPeers        []model.BGPPeer // sorted by name
	peerNames            map[string]bool // names of all valid peers, including those not in resolvedPeers
	activeAdvertisements []*BGPObject
	nodeSelectors        model.Selectors // the node selectors of all peers and advertisements

	// lastCompletePeers holds the last version of each peer whose Secret and BFDProfile both existed, so that a typo in a
	// reference does not close a session.
	lastCompletePeers map[string]model.BGPPeer

	needsSecrets       bool // an active peer refers to a Secret
	usesConfigMapPeers bool // there is no BGPPeer, so the ConfigMap's peers apply
}

func newBGPState() bgpState {
	return bgpState{
		peers:          lastValidVersions[*BGPObject]{},
		advertisements: lastValidVersions[*BGPObject]{},
		profiles:       lastValidVersions[*BGPObject]{},
		communities:    lastValidVersions[*BGPObject]{},
	}
}

// resolveBGP computes the active peers and advertisements. The ConfigMap's peers apply only while there is no BGPPeer:
// MetalLB has ignored the ConfigMap since v0.13, so many clusters have an outdated one.
func (c *Configuration) resolveBGP(objs *Objects, config *PoolConfig) {
	// Resolve the community aliases first, because an unknown alias makes an advertisement invalid.
	communities := c.bgp.communities.update(c, objs.Communities)
	aliases := c.mergeAliases(communities)
	advertisements := map[model.ObjectName]*BGPObject{}
	for name, o := range objs.BGPAdvertisements {
		advertisements[name] = o.withCommunities(aliases)
	}

	c.bgp.activeAdvertisements = c.bgp.advertisements.update(c, advertisements)
	profiles := append(c.bgp.profiles.update(c, objs.BFDProfiles), config.profiles...)
	peers := c.bgp.peers.update(c, objs.BGPPeers)
	if len(objs.ForbiddenResources) > 0 {
		// Open no sessions, because a session with incomplete advertisements could withdraw routes.
		c.addNotef(model.ConfigObject{}, model.NotServed, "BGPPeers have no effect, because the account may not read %s; "+
			"install the manifests of this release", strings.Join(objs.ForbiddenResources, ", "))
		peers = nil
	}

	c.bgp.usesConfigMapPeers = len(peers) == 0
	if c.bgp.usesConfigMapPeers {
		peers = config.peers
	} else if len(config.peers) > 0 {
		c.addNotef(config.objectRef(), model.NotServed, "BGPPeers have taken the place of the peers in this ConfigMap")
	}

	c.resolvePeers(objs, peers)
	for _, o := range slices.Concat(peers, c.bgp.activeAdvertisements, profiles) {
		for _, text := range o.warnings {
			c.noteNoEffect(o, "%s", text)
		}
	}

	for _, o := range profiles {
		c.noteUnusedMinimumTTL(o)
	}

	// Collect all node selectors, so that snapshots keep the node labels that they use.
	c.bgp.nodeSelectors = nil
	for _, o := range slices.Concat(peers, c.bgp.activeAdvertisements) {
		c.bgp.nodeSelectors = append(c.bgp.nodeSelectors, o.peer.Nodes...)
		c.bgp.nodeSelectors = append(c.bgp.nodeSelectors, o.advertisement.Nodes...)
	}
}

// resolvePeers computes c.bgp.resolvedPeers. It adds the password and the BFD profile to each peer, and drops duplicate
// sessions.
func (c *Configuration) resolvePeers(objs *Objects, peers []*BGPObject) {
	previous := c.bgp.lastCompletePeers
	c.bgp.resolvedPeers = nil
	c.bgp.peerNames = map[string]bool{}
	c.bgp.lastCompletePeers = map[string]model.BGPPeer{}

	// Copy the peers, and make their names unique with the suffixes -2, -3 and so on. Peers from the ConfigMap are named
	// after their address, so their names can collide.
	copies := make([]*BGPObject, len(peers))
	suffixes := map[string]int{}
	for i, obj := range peers {
		copies[i] = new(*obj)
		for c.bgp.peerNames[copies[i].peer.Name] {
			suffixes[obj.peer.Name]++
			copies[i].peer.Name = obj.peer.Name + "-" + strconv.Itoa(1+suffixes[obj.peer.Name])
		}
		c.bgp.peerNames[copies[i].peer.Name] = true
	}

	// Handle the oldest peer first, because it wins if two peers open the same connection.
	slices.SortStableFunc(copies, compareByAge)
	secrets := objs.BGPSecrets
	c.bgp.needsSecrets = slices.ContainsFunc(copies, (*BGPObject).HasPasswordSecret)
	for _, obj := range copies {
		passwordProblem := c.resolvePassword(&obj.peer, secrets, objs)
		profileProblem := c.resolveBFDProfile(&obj.peer)
		if problem := cmp.Or(passwordProblem, profileProblem); problem != "" {
			// The peer's Secret or BFDProfile is unusable. Keep the last working version of this peer, if there is one.
			last, known := previous[obj.peer.Name]
			if !known || last.Object != obj.peer.Object {
				c.noteNoEffect(obj, "no node opens a session with this peer, because %s", problem)
				continue
			}
			c.noteNoEffect(obj, "%s, so the last complete version of this peer stays in force until the agents restart",
				problem)
			obj.peer.BGPPeer = last
		}

		c.noteIfNoNodeSelected(obj, objs)
		c.bgp.lastCompletePeers[obj.peer.Name] = obj.peer.BGPPeer
		usable := c.excludeDuplicateSessions(obj, objs.Nodes)
		if usable {
			c.bgp.resolvedPeers = append(c.bgp.resolvedPeers, obj.peer.BGPPeer)
		}
	}
	slices.SortFunc(c.bgp.resolvedPeers, func(a, b model.BGPPeer) int { return cmp.Compare(a.Name, b.Name) })
}

func compareByAge(a, b *BGPObject) int { return a.created.Compare(b.created) }

// mergeAliases returns the aliases of all Community objects. If two objects define the same alias, the older one wins.
func (c *Configuration) mergeAliases(communities []*BGPObject) map[string]community {
	slices.SortStableFunc(communities, compareByAge)
	aliases := map[string]community{}
	for _, o := range communities {
		for _, text := range o.warnings {
			c.noteNoEffect(o, "%s", text)
		}

		var taken []string
		for _, name := range slices.Sorted(maps.Keys(o.aliases)) {
			if _, ok := aliases[name]; ok {
				taken = append(taken, name)
			} else {
				aliases[name] = o.aliases[name]
			}
		}

		if len(taken) > 0 {
			c.noteNoEffect(o, "these aliases are not used, because an older Community defines them: %s", quoteFirstNames(taken))
		}
	}
	return aliases
}

// resolvePassword sets the peer's password from its Secret, if it refers to one. It returns the reason if that fails,
// and "" otherwise.
func (c *Configuration) resolvePassword(p *peerConfig, secrets map[model.ObjectName]BGPSecret, objs *Objects) string {
	name := model.ObjectName{Namespace: c.namespace, Name: p.secretName}
	secret, exists := secrets[name]
	switch {
	case p.secretName == "":
		return ""
	case objs.AssumeBGPSecrets:
		secret.password = "unknown"
	case objs.SecretsForbidden:
		return fmt.Sprintf("the account may not read the Secret %s; bind the ClusterRole minato-pool-namespace to it "+
			"with a RoleBinding in that namespace", name)
	case !exists:
		return fmt.Sprintf("there is no Secret %s of type %s", name, corev1.SecretTypeBasicAuth)
	case !secret.hasPassword:
		return fmt.Sprintf("the Secret %s has no key %q", name, corev1.BasicAuthPasswordKey)
	case len(secret.password) > maxBGPPasswordLen:
		return fmt.Sprintf("the password in the Secret %s is longer than %d bytes", name, maxBGPPasswordLen)
	case secret.password == "":
		c.addNotef(p.Object, model.NotServed, "the session has no password, because that in the Secret %s is empty", name)
	}

	p.Session.Password = secret.password
	return ""
}

// resolveBFDProfile sets the peer's BFD profile, if it refers to one. It returns the reason if that fails, and ""
// otherwise.
func (c *Configuration) resolveBFDProfile(p *peerConfig) string {
	if p.profileName == "" {
		return ""
	}

	name := model.ObjectName{Namespace: c.namespace, Name: p.profileName}
	o := c.bgp.profiles[name]
	if o == nil {
		return fmt.Sprintf("there is no valid BFDProfile %s", name)
	}
	p.BFD = &o.profile
	return ""
}

// excludeDuplicateSessions keeps a peer off the nodes that already connect to the same router through an older peer,
// because the router would close one of the two connections. It narrows the peer's node selectors, and returns false if
// the peer cannot be used at all.
func (c *Configuration) excludeDuplicateSessions(o *BGPObject, nodes map[model.ObjectName]*model.Node) bool {
	p := &o.peer
	var duplicates []string
	peerNodes := sync.OnceValue(func() []*model.Node { return selectedNodes(nodes, p.Nodes) })
	for i := range c.bgp.resolvedPeers {
		older := &c.bgp.resolvedPeers[i]
		if !isSameConnection(&p.Session, &older.Session) {
			continue
		}
		// The peers conflict only if some node is selected by both.
		hasNodeSelectors := len(p.Nodes) > 0 || len(older.Nodes) > 0
		if hasNodeSelectors && !selectsAny(older.Nodes, peerNodes()) {
			continue
		}

		p.Nodes = subtractSelectors(p.Nodes, older.Nodes)
		if p.Nodes == nil {
			c.noteNoEffect(o, "this peer is not used, because the older peer %q is the same router", older.Name)
			return false
		}
		duplicates = append(duplicates, older.Name)
	}

	if len(duplicates) > 0 {
		c.noteNoEffect(o, "this peer is not used on the nodes that an older peer for the same router selects: %s",
			quoteFirstNames(duplicates))
	}
	return true
}

// isSameConnection reports whether two sessions connect to the same router from the same source.
func isSameConnection(a, b *model.BGPSession) bool {
	return a.Addr == b.Addr && a.Port == b.Port && a.Interface == b.Interface && a.VRF == b.VRF && a.Source == b.Source
}

func selectedNodes(nodes map[model.ObjectName]*model.Node, selectors model.Selectors) (selected []*model.Node) {
	for _, n := range nodes {
		if selectors.Match(n.Labels) {
			selected = append(selected, n)
		}
	}
	return selected
}

func selectsAny(selectors model.Selectors, nodes []*model.Node) bool {
	return slices.ContainsFunc(nodes, func(n *model.Node) bool { return selectors.Match(n.Labels) })
}

// subtractSelectors returns selectors for the objects that match from but do not match other. It returns nil if other
// matches everything, or if the result would exceed maxDerivedSelectors.
func subtractSelectors(from, other model.Selectors) model.Selectors {
	if len(other) == 0 || len(other) > maxDerivedSelectors {
		return nil
	}
	if len(from) == 0 {
		// No selectors means all objects, which is the same as one empty selector.
		from = model.Selectors{nil}
	}

	// Apply De Morgan's law: "s and not (a and b)" equals "(s and not a) or (s and not b)". Each selector in from
	// therefore becomes one selector for each requirement of the excluded selector.
	for _, excluded := range other {
		if len(from)*len(excluded) > maxDerivedSelectors {
			return nil
		}
		var next model.Selectors
		for _, selector := range from {
			for _, requirement := range excluded {
				requirement.Not = !requirement.Not
				next = append(next, append(slices.Clip(selector), requirement))
			}
		}
		from = next
	}
	return from
}
