package metallb

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"minato/internal/model"
)

// advertisementSpec is the spec of a BGPAdvertisement.
type advertisementSpec struct {
	Pools               []string               `json:"ipAddressPools"`
	PoolSelectors       []metav1.LabelSelector `json:"ipAddressPoolSelectors"`
	NodeSelectors       []metav1.LabelSelector `json:"nodeSelectors"`
	ServiceSelectors    []metav1.LabelSelector `json:"serviceSelectors"`
	Peers               []string               `json:"peers"`
	AggregationLength   *int                   `json:"aggregationLength"`
	AggregationLengthV6 *int                   `json:"aggregationLengthV6"`
	LocalPref           uint32                 `json:"localPref"`
	ASPathPrepend       int                    `json:"asPathPrepend"`
	Communities         []string               `json:"communities"`
}

// advertisementConfig is a BGP advertisement and the pools that it selects. The communities of the embedded
// BGPAdvertisement are empty until withCommunities resolves them.
type advertisementConfig struct {
	model.BGPAdvertisement
	poolSelection
	communities []string // as written in the spec: values or aliases
}

// setAdvertisement validates the spec of a BGPAdvertisement and stores it in o.
func (o *BGPObject) setAdvertisement(spec *advertisementSpec) error {
	o.advertisement = advertisementConfig{
		poolSelection: poolSelection{pools: spec.Pools},
		communities:   spec.Communities,
		BGPAdvertisement: model.BGPAdvertisement{
			Name:                o.Name().Name,
			Peers:               spec.Peers,
			LocalPref:           spec.LocalPref,
			AggregationLengthV4: ptr.Deref(spec.AggregationLength, 32),
			AggregationLengthV6: ptr.Deref(spec.AggregationLengthV6, 128),
			ASPathPrependCount:  spec.ASPathPrepend,
		},
	}

	a := &o.advertisement
	var errs [4]error
	a.selectors, errs[0] = convertSelectors("spec.ipAddressPoolSelectors", spec.PoolSelectors)
	a.Nodes, errs[1] = convertSelectors("spec.nodeSelectors", spec.NodeSelectors)
	a.Services, errs[2] = convertSelectors("spec.serviceSelectors", spec.ServiceSelectors)
	switch {
	case len(a.communities) > maxCommunities:
		errs[3] = fmt.Errorf("spec.communities has %d entries, and the limit is %d", len(a.communities), maxCommunities)
	case len(a.Services) > 0 && (a.AggregationLengthV4 != 32 || a.AggregationLengthV6 != 128):
		errs[3] = errors.New("spec.serviceSelectors cannot be used with an aggregation length, because an aggregate " +
			"also covers the addresses of other Services")
	}

	return cmp.Or(
		checkRange("spec.aggregationLength", int64(a.AggregationLengthV4), 0, 32),
		checkRange("spec.aggregationLengthV6", int64(a.AggregationLengthV6), 0, 128),
		checkRange("spec.asPathPrepend", int64(a.ASPathPrependCount), 0, 10),
		cmp.Or(errs[:]...),
	)
}

// withCommunities returns a copy of an advertisement with its community aliases replaced by their values. An unknown
// alias makes the copy invalid. Skipping it would be unsafe: it might stand for no-export, which keeps a route from
// spreading.
func (o *BGPObject) withCommunities(aliases map[string]community) *BGPObject {
	if o.err != nil {
		return o
	}

	out := *o
	a := &out.advertisement
	for i, text := range a.communities {
		c, ok := aliases[text]
		if !ok {
			c, ok = parseCommunity(text)
		}
		switch {
		case !ok:
			out.err = fmt.Errorf("spec.communities[%d]: %.60q is neither a known alias nor %s", i, text, communitySyntaxHint)
			return &out
		case c.isLarge:
			a.LargeCommunities = append(a.LargeCommunities, c.parts)
		default:
			// A standard community packs its two 16-bit parts into one number.
			a.Communities = append(a.Communities, c.parts[0]<<16|c.parts[1])
		}
	}

	slices.Sort(a.Communities)
	slices.SortFunc(a.LargeCommunities, func(a, b [3]uint32) int { return slices.Compare(a[:], b[:]) })
	a.Communities = slices.Compact(a.Communities)
	a.LargeCommunities = slices.Compact(a.LargeCommunities)
	return &out
}

// community is a standard BGP community (two 16-bit parts) or a large community (three 32-bit parts).
type community struct {
	isLarge bool
	parts   [3]uint32
}

const communitySyntaxHint = "a community, such as 64512:100 or large:64512:1:2"

// parseCommunity parses "A:B" or "large:A:B:C".
func parseCommunity(text string) (c community, ok bool) {
	count, bits := 2, 16
	text, c.isLarge = strings.CutPrefix(text, "large:")
	if c.isLarge {
		count, bits = 3, 32
	}

	parts := strings.SplitN(text, ":", count)
	for i, part := range parts {
		n, err := strconv.ParseUint(part, 10, bits)
		if err != nil {
			return c, false
		}
		c.parts[i] = uint32(n)
	}
	return c, len(parts) == count
}

// communitySpec is the spec of a Community.
type communitySpec struct {
	Aliases []struct {
		Name  string `json:"name"`
		Value string `json:"value"`
	} `json:"communities"`
}

// setCommunityAliases validates the spec of a Community and stores its aliases in o.
func (o *BGPObject) setCommunityAliases(spec *communitySpec) error {
	o.aliases = map[string]community{}
	for i, alias := range spec.Aliases {
		c, ok := parseCommunity(alias.Value)
		if !ok {
			return fmt.Errorf("spec.communities[%d].value: %.60q is not %s", i, alias.Value, communitySyntaxHint)
		}
		if _, twice := o.aliases[alias.Name]; twice {
			return fmt.Errorf("spec.communities[%d].name: the alias %.60q is defined twice", i, alias.Name)
		}
		o.aliases[alias.Name] = c
	}
	return nil
}
