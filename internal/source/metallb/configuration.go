// Package metallb reads MetalLB's configuration: its custom resources, and the ConfigMap that it used up to v0.12.
// Pure functions convert each object, and a Configuration combines the results into pools and BGP peers.
//
//	configuration.go  the inputs and outputs of a Configuration
//	metallb.go        converts IPAddressPools and L2Advertisements; addresspools.go combines them
//	bgpobjects.go     converts the BGP objects, with bgppeer.go and bgpadvertisement.go
//	bgpjoin.go        combines the BGP objects; bgpnotes.go reports settings that have no effect
//	poolconfig.go     parses the ConfigMap, with bgpconfig.go and strictyaml.go
//	limits.go         size limits
package metallb

import (
	"cmp"
	"slices"

	"minato/internal/model"
)

// Objects holds the cluster objects that a Configuration is computed from.
type Objects struct {
	Namespace        string      // objects in other namespaces have no effect, and get a warning
	ConfigMap        *PoolConfig // nil if there is none
	AddressPools     map[model.ObjectName]*PoolObject
	L2Advertisements map[model.ObjectName]*AdvertisementObject

	BGPPeers, BGPAdvertisements, BFDProfiles, Communities map[model.ObjectName]*BGPObject

	ForbiddenResources []string // BGP resources that RBAC does not allow minato to read
	BGPSecrets         map[model.ObjectName]BGPSecret
	SecretsForbidden   bool
	AssumeBGPSecrets   bool // do not require the password Secrets of peers to exist

	Nodes            map[model.ObjectName]*model.Node
	LocalNodeOnly    bool // Nodes contains only the agent's own node
	SelectNamespaces func(by model.Selectors) []string
}

// NewConfiguration returns an empty Configuration.
func NewConfiguration() *Configuration {
	return &Configuration{
		pools:          lastValidVersions[*PoolObject]{},
		advertisements: lastValidVersions[*AdvertisementObject]{},
		bgp:            newBGPState(),
	}
}

// Update recomputes the configuration from the current objects. If an object is invalid, its last valid version stays
// active.
func (c *Configuration) Update(o *Objects) {
	c.newestConfigMap = o.ConfigMap
	if c.newestConfigMap.shouldReplace(c.validConfigMap) {
		c.validConfigMap = c.newestConfigMap
	}
	c.resolve(o, cmp.Or(c.validConfigMap, &PoolConfig{}))
}

// BGPSelectsNodes reports whether the result of Update depends on node labels.
func (c *Configuration) BGPSelectsNodes() bool { return len(c.bgp.nodeSelectors) > 0 }

// NeedsSecrets reports whether an active peer refers to a Secret.
func (c *Configuration) NeedsSecrets() bool { return c.bgp.needsSecrets }

// Populate writes the pools, peers and notes into l. The default pools apply if the namespace has neither an
// IPAddressPool nor the ConfigMap.
func (c *Configuration) Populate(l *model.LoadBalancing, namespace string, defaults []model.Pool) {
	config := c.newestConfigMap
	l.Peers = c.bgp.resolvedPeers
	if !c.hasPools {
		populateFromConfigMap(l, namespace, defaults, config, c.validConfigMap)
		l.Objects = append(l.Objects, c.objects...)
		l.Notes = append(l.Notes, c.notes...)
	} else {
		l.ConfigLocation = "the IPAddressPools in namespace " + namespace
		l.Pools = c.resolvedPools
		l.Objects = c.objects
		l.Notes = c.notes
		l.Problem = c.poolErrors
		// IPAddressPools take precedence, but Services keep the addresses that they have from the ConfigMap.
		if config != nil {
			c.addReplacedConfigMap(l)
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
	c.noteOtherNamespaces(l)
}

// addReplacedConfigMap adds the pools of a ConfigMap that IPAddressPools have replaced, and a note that asks the user
// to delete it.
func (c *Configuration) addReplacedConfigMap(l *model.LoadBalancing) {
	ref := c.newestConfigMap.objectRef()
	l.Pools = append(slices.Clip(l.Pools), c.validConfigMap.replacedPools()...)
	l.Objects = append(slices.Clip(l.Objects), ref)

	text := "IPAddressPools have taken the place of this ConfigMap, so Services only keep the addresses that they " +
		"have from it; delete it"
	if c.validConfigMap != nil && len(c.validConfigMap.peers) > 0 && c.bgp.usesConfigMapPeers {
		text += " when BGPPeers exist for its peers, which are still used"
	}
	l.Notes = append(slices.Clip(l.Notes), model.ConfigNote{Object: ref, Reason: model.NotServed, Text: text})
}

// populateFromConfigMap sets the pools from MetalLB's ConfigMap, or the default pools if there is no ConfigMap. newest
// is the current version of the ConfigMap, and valid is the last one without an error. Either may be nil.
func populateFromConfigMap(l *model.LoadBalancing, namespace string, defaults []model.Pool, newest, valid *PoolConfig) {
	origin := "ConfigMap " + namespace + "/" + PoolConfigName
	switch {
	case newest == nil && len(defaults) > 0:
		l.Pools = defaults
		l.ConfigLocation = "the default pool, because there is neither an IPAddressPool nor " + origin
		return
	case newest == nil:
		l.ConfigLocation = "nothing, because there is neither an IPAddressPool nor " + origin
		return
	}

	l.ConfigLocation = origin
	l.Objects = []model.ConfigObject{newest.objectRef()}
	if valid != nil {
		l.Pools = valid.Pools
		for _, text := range valid.NoEffectNotes {
			l.Notes = append(l.Notes, model.ConfigNote{Object: newest.objectRef(), Reason: model.NotServed, Text: text})
		}
	}

	if newest.Err != nil {
		l.Problem = newest.Err.Error()
		l.Notes = append(l.Notes, model.ConfigNote{Object: newest.objectRef(), Reason: model.InvalidConfig, Text: l.Problem})
	}
}
