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

// bgpState joins the objects of the kinds for BGP.
type bgpState struct {
	peers, advertisements, profiles, communities lastValid[*BGPObject]

	resolvedPeers []model.BGPPeer // sorted by name
	peerNames     map[string]bool // of all valid peers, also of those that are not in joined
	routes        []*BGPObject    // the advertisements in force
	nodeSelectors model.Selectors // by which peers and advertisements select nodes

	// lastCompletePeers has each peer as it last was with its Secret and its profile, so that a typing error ends no session.
	lastCompletePeers map[string]model.BGPPeer

	needsSecrets       bool // a peer in force names one
	usesConfigMapPeers bool // there is no BGPPeer
}

func newBGPState() bgpState {
	return bgpState{
		peers:          lastValid[*BGPObject]{},
		advertisements: lastValid[*BGPObject]{},
		profiles:       lastValid[*BGPObject]{},
		communities:    lastValid[*BGPObject]{},
	}
}

// resolveBGP finds the peers and the advertisements that are in force. The peers of the ConfigMap count only while there
// is no BGPPeer: MetalLB ignores the ConfigMap since v0.13, so many clusters have a forgotten one.
func (c *Configuration) resolveBGP(objs *Objects, config *PoolConfig) {
	aliases := c.mergeAliases(c.bgp.communities.update(c, objs.Communities))
	advertisements := map[model.ObjectName]*BGPObject{}
	for name, o := range objs.BGPAdvertisements {
		advertisements[name] = o.withCommunities(aliases)
	}

	c.bgp.routes = c.bgp.advertisements.update(c, advertisements)
	profiles := append(c.bgp.profiles.update(c, objs.BFDProfiles), config.profiles...)
	peers := c.bgp.peers.update(c, objs.BGPPeers)
	if c.noteRefused(objs) { // with a part of the configuration, a session could withdraw routes
		peers = nil
	}

	c.bgp.usesConfigMapPeers = len(peers) == 0
	if c.bgp.usesConfigMapPeers {
		peers = config.peers
	} else if len(config.peers) > 0 {
		c.addNotef(config.objectRef(), model.NotServed, "BGPPeers have taken the place of the peers in this ConfigMap")
	}

	c.resolvePeers(objs, peers)
	for _, o := range slices.Concat(peers, c.bgp.routes, profiles) {
		for _, text := range o.warnings {
			c.noteNotServed(o, "%s", text)
		}
	}

	for _, o := range profiles {
		c.noteUnusedMinimumTTL(o)
	}

	c.bgp.nodeSelectors = nil
	for _, o := range slices.Concat(peers, c.bgp.routes) {
		c.bgp.nodeSelectors = append(append(c.bgp.nodeSelectors, o.peer.Nodes...), o.advertisement.Nodes...)
	}
}

// resolvePeers adds what the peers name. Those of the ConfigMap get a suffix if their name is taken.
func (c *Configuration) resolvePeers(objs *Objects, peers []*BGPObject) {
	previous := c.bgp.lastCompletePeers
	c.bgp.resolvedPeers = nil
	c.bgp.peerNames = map[string]bool{}
	c.bgp.lastCompletePeers = map[string]model.BGPPeer{}
	named := make([]*BGPObject, len(peers))
	suffixes := map[string]int{}
	for i, o := range peers {
		named[i] = new(*o)
		for c.bgp.peerNames[named[i].peer.Name] {
			suffixes[o.peer.Name]++
			named[i].peer.Name = o.peer.Name + "-" + strconv.Itoa(1+suffixes[o.peer.Name])
		}
		c.bgp.peerNames[named[i].peer.Name] = true
	}

	slices.SortStableFunc(named, compareByAge)
	secrets := objs.BGPSecrets
	c.bgp.needsSecrets = slices.ContainsFunc(named, (*BGPObject).HasPasswordSecret)
	for _, o := range named {
		if lack := cmp.Or(c.resolvePassword(&o.peer, secrets, objs), c.resolveProfile(&o.peer)); lack != "" {
			last, known := previous[o.peer.Name]
			if !known || last.Object != o.peer.Object {
				c.noteNotServed(o, "no node opens a session with this peer, because %s", lack)
				continue
			}
			c.noteNotServed(o, "%s, so the last complete version of this peer stays in force until the agents restart", lack)
			o.peer.BGPPeer = last
		}

		c.noteIfNoNodeSelected(o, objs)
		c.bgp.lastCompletePeers[o.peer.Name] = o.peer.BGPPeer
		if c.excludeDuplicateSessions(o, objs.Nodes) {
			c.bgp.resolvedPeers = append(c.bgp.resolvedPeers, o.peer.BGPPeer)
		}
	}
	slices.SortFunc(c.bgp.resolvedPeers, func(a, objs model.BGPPeer) int { return cmp.Compare(a.Name, objs.Name) })
}

func compareByAge(a, b *BGPObject) int { return a.created.Compare(b.created) }

// mergeAliases returns the aliases of all Community objects. The older object keeps an alias that two define.
func (c *Configuration) mergeAliases(communities []*BGPObject) map[string]community {
	slices.SortStableFunc(communities, compareByAge)
	aliases := map[string]community{}
	for _, o := range communities {
		for _, text := range o.warnings {
			c.noteNotServed(o, "%s", text)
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
			c.noteNotServed(o, "these aliases are not used, because an older Community defines them: %s", quoteFirstNames(taken))
		}
	}
	return aliases
}

// noteRefused reports whether the account may not read one of the kinds for BGP.
func (c *Configuration) noteRefused(b *Objects) bool {
	if len(b.ForbiddenResources) > 0 {
		c.addNotef(model.ConfigObject{}, model.NotServed, "BGPPeers have no effect, because the account may not read %s; "+
			"install the manifests of this release", strings.Join(b.ForbiddenResources, ", "))
	}
	return len(b.ForbiddenResources) > 0
}

// resolvePassword gives a peer the password of the Secret that it names, if any. It returns what is lacking for that.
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

// resolveProfile gives a peer the BFDProfile that it names, if any. It returns what is lacking for that.
func (c *Configuration) resolveProfile(p *peerConfig) string {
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

// excludeDuplicateSessions takes those nodes from a peer that have the same connection because of an older one, since a
// router closes one of two such connections. It returns false if the peer is of no use then.
func (c *Configuration) excludeDuplicateSessions(o *BGPObject, nodes map[model.ObjectName]*model.Node) bool {
	p := &o.peer
	duplicates := []string(nil)
	own := sync.OnceValue(func() []*model.Node { return selectedNodes(nodes, p.Nodes) })
	for i := range c.bgp.resolvedPeers {
		older := &c.bgp.resolvedPeers[i]
		a, b := &p.Session, &older.Session
		if a.Addr != b.Addr || a.Port != b.Port || a.Interface != b.Interface || a.VRF != b.VRF || a.Source != b.Source ||
			(len(p.Nodes)+len(older.Nodes) > 0 && !selectsAny(older.Nodes, own())) {
			continue
		}
		p.Nodes = subtractSelectors(p.Nodes, older.Nodes)
		if p.Nodes == nil {
			c.noteNotServed(o, "this peer is not used, because the older peer %q is the same router", older.Name)
			return false
		}
		duplicates = append(duplicates, older.Name)
	}

	if len(duplicates) > 0 {
		c.noteNotServed(o, "this peer is not used on the nodes that an older peer for the same router selects: %s", quoteFirstNames(duplicates))
	}
	return true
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

// subtractSelectors returns selectors for the objects that from selects and other does not. It returns nil if other selects
// everything, or if the result would be too large.
func subtractSelectors(from, other model.Selectors) model.Selectors {
	if len(other) == 0 || len(other) > maxDerivedSelectors {
		return nil
	}
	if len(from) == 0 {
		from = model.Selectors{nil}
	}

	for _, excluded := range other {
		if len(from)*len(excluded) > maxDerivedSelectors {
			return nil
		}
		var next model.Selectors
		for _, s := range from {
			for _, r := range excluded { // an object escapes a selector by failing one of its requirements
				r.Not = !r.Not
				next = append(next, append(slices.Clip(s), r))
			}
		}
		from = next
	}
	return from
}
