// Package metallb reads MetalLB's configuration: its custom resources, and the ConfigMap of its releases up to v0.12.
// Pure functions convert each object, and a Configuration joins them into pools and BGP peers.
//
//	configuration.go  what goes in, and what comes out
//	metallb.go        converts pools and L2Advertisements, which addresspools.go joins
//	bgpobjects.go     converts the objects for BGP, with bgppeer.go and bgpadvertisement.go
//	bgpjoin.go        joins them; bgpnotes.go finds the settings that have no effect
//	poolconfig.go     reads the ConfigMap, with bgpconfig.go and strictyaml.go
//	limits.go         the limits for their sizes
package metallb

import (
	"cmp"
	"slices"

	"minato/internal/model"
)

// Objects are those that a Configuration is made of.
type Objects struct {
	Namespace        string      // objects in other namespaces are only reported
	ConfigMap        *PoolConfig // nil if there is none
	AddressPools     map[model.ObjectName]*PoolObject
	L2Advertisements map[model.ObjectName]*AdvertisementObject

	BGPPeers, BGPAdvertisements, BFDProfiles, Communities map[model.ObjectName]*BGPObject

	ForbiddenResources []string // the resources for BGP that RBAC hides
	BGPSecrets         map[model.ObjectName]BGPSecret
	SecretsForbidden   bool
	AssumeBGPSecrets   bool // a peer counts without its Secret

	Nodes         map[model.ObjectName]*model.Node
	LocalNodeOnly bool // Nodes has only the agent's own
	Namespaces    func(by model.Selectors) []string
}

// NewConfiguration returns one without objects.
func NewConfiguration() *Configuration {
	return &Configuration{
		pools:          lastValid[*PoolObject]{},
		advertisements: lastValid[*AdvertisementObject]{},
		bgp:            newBGPState(),
	}
}

// Update follows a change of the objects. Of an invalid one, the last valid version stays in force.
func (c *Configuration) Update(o *Objects) {
	c.newestConfigMap = o.ConfigMap
	if c.newestConfigMap.shouldReplace(c.validConfigMap) {
		c.validConfigMap = c.newestConfigMap
	}
	c.resolve(o, cmp.Or(c.validConfigMap, &PoolConfig{}))
}

// BGPSelectsNodes reports whether the result of Join depends on the labels of nodes.
func (c *Configuration) BGPSelectsNodes() bool { return len(c.bgp.nodeSelectors) > 0 }

// NeedsSecrets reports whether a peer in force names a Secret.
func (c *Configuration) NeedsSecrets() bool { return c.bgp.needsSecrets }

// Populate writes the pools, the peers and the notes into l. The defaults count if the namespace configures no pools.
func (c *Configuration) Populate(l *model.LoadBalancing, namespace string, defaults []model.Pool) {
	config := c.newestConfigMap
	l.Peers = c.bgp.resolvedPeers
	if !c.hasPools {
		populateFromConfigMap(l, namespace, defaults, config, c.validConfigMap)
		l.Objects, l.Notes = append(l.Objects, c.objects...), append(l.Notes, c.notes...)
	} else {
		l.Origin = "the IPAddressPools in namespace " + namespace
		l.Pools = c.resolvedPools
		l.Objects = c.objects
		l.Notes = c.notes
		l.Problem = c.problem
		if config != nil {
			l.Pools = append(slices.Clip(l.Pools), c.validConfigMap.replacedPools()...)
			l.Objects = append(slices.Clip(l.Objects), config.objectRef())
			text := "IPAddressPools have taken the place of this ConfigMap, so Services only keep the addresses that they " +
				"have from it; delete it"
			if c.validConfigMap != nil && len(c.validConfigMap.peers) > 0 && c.bgp.usesConfigMapPeers {
				text += " when BGPPeers exist for its peers, which are still used"
			}
			l.Notes = append(slices.Clip(l.Notes), model.ConfigNote{
				Object: config.objectRef(),
				Reason: model.NotServed,
				Text:   text,
			})
		}
	}

	if config != nil {
		for _, text := range config.BGPErrors {
			l.Notes = append(slices.Clip(l.Notes), model.ConfigNote{
				Object: config.objectRef(),
				Reason: model.InvalidConfig,
				Text:   text,
			})
		}
	}
	c.noteIgnored(l)
}

// populateFromConfigMap sets the pools of MetalLB's ConfigMap, or the default pools if there is no ConfigMap. newest is the present
// configuration, and valid is the last one without an error; each may be nil.
func populateFromConfigMap(l *model.LoadBalancing, namespace string, defaults []model.Pool, newest, valid *PoolConfig) {
	origin := "ConfigMap " + namespace + "/" + PoolConfigName
	switch {
	case newest == nil && len(defaults) > 0:
		l.Pools = defaults
		l.Origin = "the default, because there is neither an IPAddressPool nor " + origin
		return
	case newest == nil:
		l.Origin = "nothing, because there is neither an IPAddressPool nor " + origin
		return
	}

	l.Origin, l.Objects = origin, []model.ConfigObject{newest.objectRef()}
	if valid != nil {
		l.Pools = valid.Pools
		for _, text := range valid.Unused {
			l.Notes = append(l.Notes, model.ConfigNote{Object: newest.objectRef(), Reason: model.NotServed, Text: text})
		}
	}

	if newest.Err != nil {
		l.Problem = newest.Err.Error()
		l.Notes = append(l.Notes, model.ConfigNote{Object: newest.objectRef(), Reason: model.InvalidConfig, Text: l.Problem})
	}
}
