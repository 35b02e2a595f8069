package metallb

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
)

// The parts for BGP in MetalLB's ConfigMap. Each entry becomes the BGPObject that its custom resource would.

// configKeys turns a message about a custom resource into one about the ConfigMap.
var configKeys = strings.NewReplacer("; set it, or spec.dynamicASN", "", "; set it, or spec.interface", "",
	" or dualStackAddressFamily", "", "spec.myASN", "my-asn", "spec.peerASN", "peer-asn",
	"spec.peerAddress", "peer-address", "spec.sourceAddress", "source-address", "spec.routerID", "router-id",
	"spec.holdTime", "hold-time", "spec.keepaliveTime", "keepalive-time", "spec.nodeSelectors", "node-selectors",
	"spec.ebgpMultiHop", "ebgp-multihop", "spec.receiveInterval", "receive-interval",
	"spec.transmitInterval", "transmit-interval", "spec.detectMultiplier", "detect-multiplier",
	"spec.echoInterval", "echo-interval", "spec.echoMode", "echo-mode", "spec.minimumTtl", "minimum-ttl",
	"spec.aggregationLengthV6", "aggregation-length-v6", "spec.aggregationLength", "aggregation-length",
	"spec.localPref", "localpref", "spec.password", "password", "spec.communities", "communities")

// bgpSections are read after the pools, because they refer to each other in any order. Each may be nil.
type bgpSections struct {
	peers, communities, profiles *yaml.Node
	advertisements               map[string]*yaml.Node // by the name of the pool
}

// otherKeys collects the keys that a type lacks.
type otherKeys map[string]yaml.Node

func (keys otherKeys) check() error {
	if len(keys) > 0 {
		return fmt.Errorf("unknown key %q", keyInMessage(slices.Min(slices.Collect(maps.Keys(keys)))))
	}
	return nil
}

type peerEntry struct {
	MyASN     uint32         `yaml:"my-asn"`
	PeerASN   uint32         `yaml:"peer-asn"`
	Address   string         `yaml:"peer-address"`
	Port      uint16         `yaml:"peer-port"`
	Source    string         `yaml:"source-address"`
	RouterID  string         `yaml:"router-id"`
	Hold      string         `yaml:"hold-time"`
	Keepalive string         `yaml:"keepalive-time"`
	Password  model.Password `yaml:"password"`
	Profile   string         `yaml:"bfd-profile"`
	MultiHop  bool           `yaml:"ebgp-multihop"`
	Nodes     []struct {
		Labels      map[string]string `yaml:"match-labels"`
		Expressions []struct {
			Key      string                       `yaml:"key"`
			Operator metav1.LabelSelectorOperator `yaml:"operator"`
			Values   []string                     `yaml:"values"`
			Other    otherKeys                    `yaml:",inline"`
		} `yaml:"match-expressions"`
		Other otherKeys `yaml:",inline"`
	} `yaml:"node-selectors"`
	Other otherKeys `yaml:",inline"`
}

type profileEntry struct {
	Name  string      `yaml:"name"`
	Spec  profileSpec `yaml:",inline"`
	Other otherKeys   `yaml:",inline"`
}

type advertisementEntry struct {
	Length4     *int      `yaml:"aggregation-length"`
	Length6     *int      `yaml:"aggregation-length-v6"`
	LocalPref   uint32    `yaml:"localpref"`
	Communities []string  `yaml:"communities"`
	Other       otherKeys `yaml:",inline"`
}

// readBGP leaves out each entry that has an error.
func (p *poolParser) readBGP() {
	aliases := p.aliases()
	c := p.config
	c.profiles = entries(p, p.bgp.profiles, "bfd-profiles", func(o *BGPObject, e *profileEntry) error {
		err := o.setProfile(&e.Spec)
		o.profile.Name = e.Name
		if e.Name == "" {
			err = errors.New("a BFD profile has no name")
		}
		return cmp.Or(e.Other.check(), err)
	})

	profiles := map[string]*model.BFDProfile{}
	for _, o := range c.profiles {
		if profiles[o.profile.Name] != nil {
			p.fault(fmt.Errorf("line %d: duplicate definition of BFD profile %q", o.line, o.profile.Name))
		} else {
			profiles[o.profile.Name] = &o.profile
		}
	}

	c.peers = entries(p, p.bgp.peers, "peers", func(o *BGPObject, e *peerEntry) error { return e.set(o, profiles) })
	for i := range c.Pools {
		if pool := &c.Pools[i]; pool.Advertised {
			p.advertise(pool, aliases)
		}
	}
}

// set names the peer after its address, so that the name does not depend on the other peers.
func (e *peerEntry) set(o *BGPObject, profiles map[string]*model.BFDProfile) error {
	spec := peerSpec{
		MyASN:     e.MyASN,
		PeerASN:   e.PeerASN,
		Address:   e.Address,
		Port:      e.Port,
		Source:    e.Source,
		RouterID:  e.RouterID,
		Hold:      cmp.Or(e.Hold, defaultHold.String()),
		Keepalive: e.Keepalive,
		Password:  e.Password,
		MultiHop:  e.MultiHop,
	}

	err := e.Other.check()
	for _, s := range e.Nodes {
		selector := metav1.LabelSelector{MatchLabels: s.Labels}
		for _, x := range s.Expressions {
			selector.MatchExpressions = append(selector.MatchExpressions,
				metav1.LabelSelectorRequirement{Key: x.Key, Operator: x.Operator, Values: x.Values})
			err = cmp.Or(err, x.Other.check())
		}
		spec.NodeSelectors, err = append(spec.NodeSelectors, selector), cmp.Or(err, s.Other.check())
	}

	if err = cmp.Or(err, o.setPeer(&spec)); err != nil {
		return err
	}

	o.peer.Name = o.peer.Session.Remote()
	if e.Profile != "" {
		o.peer.BFD = profiles[e.Profile]
		if o.peer.BFD == nil {
			return fmt.Errorf("bfd-profile: there is no valid profile %.60q", e.Profile)
		}
	}
	return nil
}

// advertise gives a pool of protocol bgp its advertisements. If it lists none, it gets one with the defaults.
func (p *poolParser) advertise(pool *model.Pool, aliases map[string]community) {
	set := func(o *BGPObject, e *advertisementEntry) error {
		o.err = cmp.Or(e.Other.check(), o.setAdvertisement(&advertisementSpec{
			Pools:       []string{pool.Name},
			Length4:     e.Length4,
			Length6:     e.Length6,
			LocalPref:   e.LocalPref,
			Communities: e.Communities,
		}))

		*o = *o.withCommunities(aliases)
		if o.err == nil {
			o.advertisement.Name = fmt.Sprintf("%s-%d", pool.Name, len(pool.BGP)+1)
			pool.BGP = append(pool.BGP, o.advertisement.BGPAdvertisement)
			p.config.routes = append(p.config.routes, o)
		}
		return o.err
	}

	list := p.bgp.advertisements[pool.Name]
	if isEmpty(list) {
		_ = set(&BGPObject{object: p.config.object()}, &advertisementEntry{}) // the defaults are valid
		return
	}
	entries(p, list, "bgp-advertisements", set)
}

func (p *poolParser) aliases() map[string]community {
	aliases := map[string]community{}
	n := p.bgp.communities
	if isEmpty(n) {
		return aliases
	}

	n = resolved(n)
	if n.Kind != yaml.MappingNode {
		p.fault(at(n, "bgp-communities must be a mapping of names to communities"))
		return aliases
	}

	for i := 0; i < len(n.Content); i += 2 {
		name, value := n.Content[i], resolved(n.Content[i+1]).Value
		_, twice := aliases[name.Value]
		switch c, ok := parseCommunity(value); {
		case twice:
			p.fault(at(name, "key %q is there twice", name.Value))
		case !ok:
			p.fault(at(name, "%.60q is not %s", value, communityForms))
		default:
			aliases[name.Value] = c
		}
	}
	return aliases
}

// entries reads a list, which may be nil, and returns the objects of the entries that are valid.
func entries[E any](p *poolParser, list *yaml.Node, key string, set func(*BGPObject, *E) error) (valid []*BGPObject) {
	if list == nil {
		return nil
	}

	err := each(list, key, func(n *yaml.Node) error {
		size := countNodes(n, maxBGPEntry)
		p.size += max(size, minBGPEntry)
		if size > maxBGPEntry || p.size > maxBGPConfig {
			return at(n, "%s are too large, so they are read only up to here", key)
		}

		var entry E
		o := &BGPObject{object: p.config.object(), created: p.created, line: n.Line}
		if err := n.Decode(&entry); err != nil {
			p.fault(entryFault(n, key, err))
		} else if err := set(o, &entry); err != nil {
			p.fault(at(n, "%s", configKeys.Replace(err.Error())))
		} else {
			valid = append(valid, o)
		}
		return nil
	})
	if err != nil {
		p.fault(err)
	}
	return valid
}

var wrongValue = regexp.MustCompile(`line (\d+): cannot unmarshal .* into (uint16|uint32|int|bool)\n`)

// entryFault rewords an error of the library, which names Go types and may quote a password.
func entryFault(n *yaml.Node, key string, err error) error {
	if m := wrongValue.FindStringSubmatch(err.Error() + "\n"); m != nil {
		return fmt.Errorf("line %s: a value in %s must be %s", m[1], key, typeInWords(m[2]))
	}
	return at(n, "an entry of %s has a key twice, or mixes up a list, a mapping and a single value", key)
}

// countNodes follows aliases, and stops counting above a limit.
func countNodes(n *yaml.Node, limit int) int {
	count := 1
	for _, child := range resolved(n).Content {
		if count > limit {
			break
		}
		count += countNodes(child, limit-count)
	}
	return count
}

func (p *poolParser) fault(err error) {
	if len(p.config.BGPErrors) < model.MaxWarnings {
		p.config.BGPErrors = append(p.config.BGPErrors, err.Error())
	}
}
