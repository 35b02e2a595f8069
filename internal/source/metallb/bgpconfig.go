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

// This file parses the BGP sections of MetalLB's ConfigMap. Each entry becomes the same BGPObject as the equivalent
// custom resource.

// configMapKeyReplacer adapts a message about a custom resource to the ConfigMap. It translates field names, and drops
// advice about fields that the ConfigMap does not have.
var configMapKeyReplacer = strings.NewReplacer(
	"; set it, or spec.dynamicASN", "",
	"; set it, or spec.interface", "",
	" or dualStackAddressFamily", "",
	"spec.myASN", "my-asn",
	"spec.peerASN", "peer-asn",
	"spec.peerAddress", "peer-address",
	"spec.sourceAddress", "source-address",
	"spec.routerID", "router-id",
	"spec.holdTime", "hold-time",
	"spec.keepaliveTime", "keepalive-time",
	"spec.nodeSelectors", "node-selectors",
	"spec.ebgpMultiHop", "ebgp-multihop",
	"spec.receiveInterval", "receive-interval",
	"spec.transmitInterval", "transmit-interval",
	"spec.detectMultiplier", "detect-multiplier",
	"spec.echoInterval", "echo-interval",
	"spec.echoMode", "echo-mode",
	"spec.minimumTtl", "minimum-ttl",
	"spec.aggregationLengthV6", "aggregation-length-v6",
	"spec.aggregationLength", "aggregation-length",
	"spec.localPref", "localpref",
	"spec.password", "password",
	"spec.communities", "communities",
)

// bgpSections holds the BGP sections of the ConfigMap as raw YAML. They are parsed after the whole document has been
// read, because a section can refer to a later one. Each section may be nil.
type bgpSections struct {
	peers, communities, profiles *yaml.Node
	advertisements               map[string]*yaml.Node // by pool name
}

// unknownKeys collects the YAML keys that match no field of the enclosing struct.
type unknownKeys map[string]yaml.Node

func (keys unknownKeys) checkEmpty() error {
	if len(keys) > 0 {
		return fmt.Errorf("unknown key %q", redactKey(slices.Min(slices.Collect(maps.Keys(keys)))))
	}
	return nil
}

type peerEntry struct {
	MyASN         uint32         `yaml:"my-asn"`
	PeerASN       uint32         `yaml:"peer-asn"`
	Address       string         `yaml:"peer-address"`
	Port          uint16         `yaml:"peer-port"`
	SourceAddress string         `yaml:"source-address"`
	RouterID      string         `yaml:"router-id"`
	HoldTime      string         `yaml:"hold-time"`
	KeepaliveTime string         `yaml:"keepalive-time"`
	Password      model.Password `yaml:"password"`
	BFDProfile    string         `yaml:"bfd-profile"`
	MultiHop      bool           `yaml:"ebgp-multihop"`
	NodeSelectors []struct {
		Labels      map[string]string `yaml:"match-labels"`
		Expressions []struct {
			Key      string                       `yaml:"key"`
			Operator metav1.LabelSelectorOperator `yaml:"operator"`
			Values   []string                     `yaml:"values"`
			Other    unknownKeys                  `yaml:",inline"`
		} `yaml:"match-expressions"`
		Other unknownKeys `yaml:",inline"`
	} `yaml:"node-selectors"`
	Other unknownKeys `yaml:",inline"`
}

type bfdProfileEntry struct {
	Name  string         `yaml:"name"`
	Spec  bfdProfileSpec `yaml:",inline"`
	Other unknownKeys    `yaml:",inline"`
}

type advertisementEntry struct {
	AggregationLength   *int        `yaml:"aggregation-length"`
	AggregationLengthV6 *int        `yaml:"aggregation-length-v6"`
	LocalPref           uint32      `yaml:"localpref"`
	Communities         []string    `yaml:"communities"`
	Other               unknownKeys `yaml:",inline"`
}

// parseBGP parses the BGP sections. An invalid entry is reported in BGPErrors and skipped.
func (p *poolParser) parseBGP() {
	aliases := p.parseCommunityAliases()
	c := p.config
	c.profiles = parseEntries(p, p.bgp.profiles, "bfd-profiles", func(o *BGPObject, e *bfdProfileEntry) error {
		err := o.setBFDProfile(&e.Spec)
		o.profile.Name = e.Name
		if e.Name == "" {
			err = errors.New("a BFD profile has no name")
		}
		return cmp.Or(e.Other.checkEmpty(), err)
	})

	profiles := map[string]*model.BFDProfile{}
	for _, o := range c.profiles {
		if profiles[o.profile.Name] != nil {
			p.recordBGPError(fmt.Errorf("line %d: duplicate definition of BFD profile %q", o.line, o.profile.Name))
		} else {
			profiles[o.profile.Name] = &o.profile
		}
	}

	convertPeer := func(o *BGPObject, e *peerEntry) error { return e.convertTo(o, profiles) }
	c.peers = parseEntries(p, p.bgp.peers, "peers", convertPeer)

	for i := range c.Pools {
		// In the ConfigMap, only pools with protocol bgp have Advertised set.
		if pool := &c.Pools[i]; pool.RestrictedByAdvertisements {
			p.parseAdvertisements(pool, aliases)
		}
	}
}

// convertTo validates a peer from the ConfigMap and stores it in o. Such peers have no names, so each is named after
// its address, which stays the same when other peers are added or removed.
func (e *peerEntry) convertTo(o *BGPObject, profiles map[string]*model.BFDProfile) error {
	spec := peerSpec{
		MyASN:         e.MyASN,
		PeerASN:       e.PeerASN,
		Address:       e.Address,
		Port:          e.Port,
		SourceAddress: e.SourceAddress,
		RouterID:      e.RouterID,
		HoldTime:      cmp.Or(e.HoldTime, defaultHoldTime.String()),
		KeepaliveTime: e.KeepaliveTime,
		Password:      e.Password,
		MultiHop:      e.MultiHop,
	}

	// Convert the node selectors, and keep the first error about an unknown key at any level.
	err := e.Other.checkEmpty()
	for _, nodeSelector := range e.NodeSelectors {
		selector := metav1.LabelSelector{MatchLabels: nodeSelector.Labels}
		for _, expr := range nodeSelector.Expressions {
			selector.MatchExpressions = append(selector.MatchExpressions,
				metav1.LabelSelectorRequirement{Key: expr.Key, Operator: expr.Operator, Values: expr.Values})
			err = cmp.Or(err, expr.Other.checkEmpty())
		}
		spec.NodeSelectors = append(spec.NodeSelectors, selector)
		err = cmp.Or(err, nodeSelector.Other.checkEmpty())
	}

	if err = cmp.Or(err, o.setPeer(&spec)); err != nil {
		return err
	}

	o.peer.Name = o.peer.Session.Remote()
	if e.BFDProfile != "" {
		o.peer.BFD = profiles[e.BFDProfile]
		if o.peer.BFD == nil {
			return fmt.Errorf("bfd-profile: there is no valid profile %.60q", e.BFDProfile)
		}
	}
	return nil
}

// parseAdvertisements adds the bgp-advertisements to a pool with protocol bgp. A pool that lists none gets one with the
// defaults.
func (p *poolParser) parseAdvertisements(pool *model.Pool, aliases map[string]community) {
	convert := func(o *BGPObject, e *advertisementEntry) error {
		spec := &advertisementSpec{
			Pools:               []string{pool.Name},
			AggregationLength:   e.AggregationLength,
			AggregationLengthV6: e.AggregationLengthV6,
			LocalPref:           e.LocalPref,
			Communities:         e.Communities,
		}
		o.err = cmp.Or(e.Other.checkEmpty(), o.setAdvertisement(spec))

		*o = *o.withCommunities(aliases)
		if o.err == nil {
			o.advertisement.Name = fmt.Sprintf("%s-%d", pool.Name, len(pool.BGPAdvertisements)+1)
			pool.BGPAdvertisements = append(pool.BGPAdvertisements, o.advertisement.BGPAdvertisement)
			p.config.advertisements = append(p.config.advertisements, o)
		}
		return o.err
	}

	list := p.bgp.advertisements[pool.Name]
	if isEmpty(list) {
		_ = convert(&BGPObject{ref: p.config.objectRef()}, &advertisementEntry{}) // the defaults are valid
		return
	}
	parseEntries(p, list, "bgp-advertisements", convert)
}

// parseCommunityAliases parses the bgp-communities section, which maps names to communities.
func (p *poolParser) parseCommunityAliases() map[string]community {
	aliases := map[string]community{}
	n := p.bgp.communities
	if isEmpty(n) {
		return aliases
	}

	n = resolveAlias(n)
	if n.Kind != yaml.MappingNode {
		p.recordBGPError(errorAt(n, "bgp-communities must be a mapping of names to communities"))
		return aliases
	}

	// Content alternates between keys and values.
	for i := 0; i < len(n.Content); i += 2 {
		name := n.Content[i]
		value := resolveAlias(n.Content[i+1]).Value
		_, isDuplicate := aliases[name.Value]
		c, ok := parseCommunity(value)
		switch {
		case isDuplicate:
			p.recordBGPError(errorAt(name, "key %q is there twice", name.Value))
		case !ok:
			p.recordBGPError(errorAt(name, "%.60q is not %s", value, communitySyntaxHint))
		default:
			aliases[name.Value] = c
		}
	}
	return aliases
}

// parseEntries decodes each entry of a YAML list, which may be nil, and converts it to a BGPObject. It returns the
// valid objects and records an error for each of the others. key names the list in messages.
func parseEntries[E any](
	p *poolParser, list *yaml.Node, key string, convert func(*BGPObject, *E) error,
) (valid []*BGPObject) {
	if list == nil {
		return nil
	}

	err := decodeList(list, key, func(n *yaml.Node) error {
		// YAML aliases can expand a small document enormously, so limit the size before decoding.
		size := countYAMLNodes(n, maxBGPEntryYAMLNodes)
		p.bgpYAMLNodeCount += max(size, minBGPEntryYAMLNodes)
		if size > maxBGPEntryYAMLNodes || p.bgpYAMLNodeCount > maxBGPConfigYAMLNodes {
			return errorAt(n, "%s are too large, so they are read only up to here", key)
		}

		var entry E
		o := &BGPObject{ref: p.config.objectRef(), created: p.created, line: n.Line}
		if err := n.Decode(&entry); err != nil {
			p.recordBGPError(rewordDecodeError(n, key, err))
			return nil
		}
		if err := convert(o, &entry); err != nil {
			p.recordBGPError(errorAt(n, "%s", configMapKeyReplacer.Replace(err.Error())))
			return nil
		}
		valid = append(valid, o)
		return nil
	})
	if err != nil {
		p.recordBGPError(err)
	}
	return valid
}

var wrongTypePattern = regexp.MustCompile(`line (\d+): cannot unmarshal .* into (uint16|uint32|int|bool)\n`)

// rewordDecodeError replaces an error from the YAML library, because those errors name Go types and may quote a
// password.
func rewordDecodeError(n *yaml.Node, key string, err error) error {
	if m := wrongTypePattern.FindStringSubmatch(err.Error() + "\n"); m != nil {
		return fmt.Errorf("line %s: a value in %s must be %s", m[1], key, describeGoKindForUser(m[2]))
	}
	return errorAt(n, "an entry of %s has a key twice, or mixes up a list, a mapping and a single value", key)
}

// countYAMLNodes returns the number of YAML nodes in n, with aliases expanded. It stops early once the count exceeds
// limit.
func countYAMLNodes(n *yaml.Node, limit int) int {
	count := 1
	for _, child := range resolveAlias(n).Content {
		if count > limit {
			break
		}
		count += countYAMLNodes(child, limit-count)
	}
	return count
}

// recordBGPError adds err to BGPErrors, which holds at most model.MaxWarnings errors.
func (p *poolParser) recordBGPError(err error) {
	if len(p.config.BGPErrors) < model.MaxWarnings {
		p.config.BGPErrors = append(p.config.BGPErrors, err.Error())
	}
}
