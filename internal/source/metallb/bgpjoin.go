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

// customBGP joins the objects of the kinds for BGP.
type customBGP struct {
	peers, advertisements, profiles, communities accepted[*BGPObject]

	joined []model.BGPPeer // sorted by name
	names  map[string]bool // of all valid peers, also of those that are not in joined
	routes []*BGPObject    // the advertisements in force
	labels model.Selectors // by which peers and advertisements select nodes

	// whole has each peer as it last was with its Secret and its profile, so that a typing error ends no session.
	whole map[string]model.BGPPeer

	needsSecrets  bool // a peer in force names one
	fromConfigMap bool // there is no BGPPeer
}

func newCustomBGP() customBGP {
	return customBGP{
		peers:          accepted[*BGPObject]{},
		advertisements: accepted[*BGPObject]{},
		profiles:       accepted[*BGPObject]{},
		communities:    accepted[*BGPObject]{},
	}
}

// joinBGP finds the peers and the advertisements that are in force. The peers of the ConfigMap count only while there
// is no BGPPeer: MetalLB ignores the ConfigMap since v0.13, so many clusters have a forgotten one.
func (c *Configuration) joinBGP(b *Objects, config *PoolConfig) {
	aliases := c.aliases(c.bgp.communities.follow(c, b.Communities))
	advertisements := map[model.ObjectName]*BGPObject{}
	for name, o := range b.BGPAdvertisements {
		advertisements[name] = o.withCommunities(aliases)
	}

	c.bgp.routes = c.bgp.advertisements.follow(c, advertisements)
	profiles := append(c.bgp.profiles.follow(c, b.BFDProfiles), config.profiles...)
	peers := c.bgp.peers.follow(c, b.BGPPeers)
	if c.noteRefused(b) { // with a part of the configuration, a session could withdraw routes
		peers = nil
	}

	c.bgp.fromConfigMap = len(peers) == 0
	if c.bgp.fromConfigMap {
		peers = config.peers
	} else if len(config.peers) > 0 {
		c.notef(config.object(), model.NotServed, "BGPPeers have taken the place of the peers in this ConfigMap")
	}

	c.joinPeers(b, peers)
	for _, o := range slices.Concat(peers, c.bgp.routes, profiles) {
		for _, text := range o.unserved {
			c.unserved(o, "%s", text)
		}
	}

	for _, o := range profiles {
		c.noteMinimumTTL(o)
	}

	c.bgp.labels = nil
	for _, o := range slices.Concat(peers, c.bgp.routes) {
		c.bgp.labels = append(append(c.bgp.labels, o.peer.Nodes...), o.advertisement.Nodes...)
	}
}

// joinPeers adds what the peers name. Those of the ConfigMap get a suffix if their name is taken.
func (c *Configuration) joinPeers(b *Objects, all []*BGPObject) {
	before := c.bgp.whole
	c.bgp.joined = nil
	c.bgp.names = map[string]bool{}
	c.bgp.whole = map[string]model.BGPPeer{}
	named := make([]*BGPObject, len(all))
	suffixes := map[string]int{}
	for i, o := range all {
		named[i] = new(*o)
		for c.bgp.names[named[i].peer.Name] {
			suffixes[o.peer.Name]++
			named[i].peer.Name = o.peer.Name + "-" + strconv.Itoa(1+suffixes[o.peer.Name])
		}
		c.bgp.names[named[i].peer.Name] = true
	}

	slices.SortStableFunc(named, byAge)
	secrets := b.BGPSecrets
	c.bgp.needsSecrets = slices.ContainsFunc(named, (*BGPObject).HasPasswordSecret)
	for _, o := range named {
		if lack := cmp.Or(c.addPassword(&o.peer, secrets, b), c.addProfile(&o.peer)); lack != "" {
			last, known := before[o.peer.Name]
			if !known || last.Object != o.peer.Object {
				c.unserved(o, "no node opens a session with this peer, because %s", lack)
				continue
			}
			c.unserved(o, "%s, so the last complete version of this peer stays in force until the agents restart", lack)
			o.peer.BGPPeer = last
		}

		c.noteNoNode(o, b)
		c.bgp.whole[o.peer.Name] = o.peer.BGPPeer
		if c.leaveOutDuplicates(o, b.Nodes) {
			c.bgp.joined = append(c.bgp.joined, o.peer.BGPPeer)
		}
	}
	slices.SortFunc(c.bgp.joined, func(a, b model.BGPPeer) int { return cmp.Compare(a.Name, b.Name) })
}

func byAge(a, b *BGPObject) int { return a.created.Compare(b.created) }

// aliases returns the aliases of all Community objects. The older object keeps an alias that two define.
func (c *Configuration) aliases(all []*BGPObject) map[string]community {
	slices.SortStableFunc(all, byAge)
	aliases := map[string]community{}
	for _, o := range all {
		for _, text := range o.unserved {
			c.unserved(o, "%s", text)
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
			c.unserved(o, "these aliases are not used, because an older Community defines them: %s", fewNames(taken))
		}
	}
	return aliases
}

// noteRefused reports whether the account may not read one of the kinds for BGP.
func (c *Configuration) noteRefused(b *Objects) bool {
	if len(b.ForbiddenResources) > 0 {
		c.notef(model.ConfigObject{}, model.NotServed, "BGPPeers have no effect, because the account may not read %s; "+
			"install the manifests of this release", strings.Join(b.ForbiddenResources, ", "))
	}
	return len(b.ForbiddenResources) > 0
}

// addPassword gives a peer the password of the Secret that it names, if any. It returns what is lacking for that.
func (c *Configuration) addPassword(p *peerConfig, all map[model.ObjectName]BGPSecret, b *Objects) string {
	name := model.ObjectName{Namespace: c.namespace, Name: p.secret}
	s, exists := all[name]
	switch {
	case p.secret == "":
		return ""
	case b.AssumeBGPSecrets:
		s.password = "unknown"
	case b.SecretsForbidden:
		return fmt.Sprintf("the account may not read the Secret %s; bind the ClusterRole minato-pool-namespace to it "+
			"with a RoleBinding in that namespace", name)
	case !exists:
		return fmt.Sprintf("there is no Secret %s of type %s", name, corev1.SecretTypeBasicAuth)
	case !s.found:
		return fmt.Sprintf("the Secret %s has no key %q", name, corev1.BasicAuthPasswordKey)
	case len(s.password) > maxBGPPassword:
		return fmt.Sprintf("the password in the Secret %s is longer than %d bytes", name, maxBGPPassword)
	case s.password == "":
		c.notef(p.Object, model.NotServed, "the session has no password, because that in the Secret %s is empty", name)
	}

	p.Session.Password = s.password
	return ""
}

// addProfile gives a peer the BFDProfile that it names, if any. It returns what is lacking for that.
func (c *Configuration) addProfile(p *peerConfig) string {
	if p.profile == "" {
		return ""
	}
	name := model.ObjectName{Namespace: c.namespace, Name: p.profile}
	o := c.bgp.profiles[name]
	if o == nil {
		return fmt.Sprintf("there is no valid BFDProfile %s", name)
	}
	p.BFD = &o.profile
	return ""
}

// leaveOutDuplicates takes those nodes from a peer that have the same connection because of an older one, since a
// router closes one of two such connections. It returns false if the peer is of no use then.
func (c *Configuration) leaveOutDuplicates(o *BGPObject, nodes map[model.ObjectName]*model.Node) bool {
	p := &o.peer
	same := []string(nil)
	own := sync.OnceValue(func() []*model.Node { return selectedNodes(nodes, p.Nodes) })
	for i := range c.bgp.joined {
		older := &c.bgp.joined[i]
		a, b := &p.Session, &older.Session
		if a.Addr != b.Addr || a.Port != b.Port || a.Interface != b.Interface || a.VRF != b.VRF || a.Source != b.Source ||
			(len(p.Nodes)+len(older.Nodes) > 0 && !selectsAny(older.Nodes, own())) {
			continue
		}
		p.Nodes = subtract(p.Nodes, older.Nodes)
		if p.Nodes == nil {
			c.unserved(o, "this peer is not used, because the older peer %q is the same router", older.Name)
			return false
		}
		same = append(same, older.Name)
	}

	if len(same) > 0 {
		c.unserved(o, "this peer is not used on the nodes that an older peer for the same router selects: %s", fewNames(same))
	}
	return true
}

func selectedNodes(all map[model.ObjectName]*model.Node, by model.Selectors) (selected []*model.Node) {
	for _, n := range all {
		if by.Match(n.Labels) {
			selected = append(selected, n)
		}
	}
	return selected
}

func selectsAny(by model.Selectors, nodes []*model.Node) bool {
	return slices.ContainsFunc(nodes, func(n *model.Node) bool { return by.Match(n.Labels) })
}

// subtract returns selectors for the objects that from selects and other does not. It returns nil if other selects
// everything, or if the result would be too large.
func subtract(from, other model.Selectors) model.Selectors {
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
