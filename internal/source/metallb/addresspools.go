package metallb

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
)

// Configuration combines MetalLB's custom resources and its ConfigMap into address pools and BGP peers.
type Configuration struct {
	pools          lastValidVersions[*PoolObject]
	advertisements lastValidVersions[*AdvertisementObject]
	bgp            bgpState

	newestConfigMap *PoolConfig // nil if there is no ConfigMap
	validConfigMap  *PoolConfig // the last version without an error; may be nil

	objects       []model.ConfigObject
	resolvedPools []model.Pool // in allocation order
	notes         []model.ConfigNote
	poolErrors    string // errors in IPAddressPools and L2Advertisements, but not in BGP objects

	configMapNoteCount int // notes about the ConfigMap so far; limited, because each note becomes an Event

	namespace             string               // only objects in this namespace take effect
	otherNamespaceObjects []model.ConfigObject // objects in other namespaces
	hasPools              bool                 // the namespace contains IPAddressPools
	hasPoolsElsewhere     bool                 // other namespaces contain IPAddressPools
}

// maxIgnoredObjects limits how many objects of one kind are reported for being in the wrong namespace.
const maxIgnoredObjects = 100

// convertedObject is a custom resource after its conversion.
type convertedObject interface {
	// refAndError identifies the resource, and returns an error if it is invalid.
	refAndError() (model.ConfigObject, error)
}

// lastValidVersions holds the newest valid version of each object, so that an invalid edit does not break a working
// setup.
type lastValidVersions[T convertedObject] map[model.ObjectName]T

// update returns the last valid version of each object in current, sorted by name. As a side effect, it appends the
// objects to c.objects, and adds a note to c for each invalid one. Objects in the wrong namespace are only appended to
// c.otherNamespaceObjects.
func (lv lastValidVersions[T]) update(c *Configuration, current map[model.ObjectName]T) (valid []T) {
	maps.DeleteFunc(lv, func(name model.ObjectName, _ T) bool {
		_, exists := current[name]
		return !exists
	})

	maxIgnored := len(c.otherNamespaceObjects) + maxIgnoredObjects
	for _, name := range slices.SortedFunc(maps.Keys(current), model.ObjectName.Compare) {
		object, err := current[name].refAndError()
		if name.Namespace != c.namespace {
			if len(c.otherNamespaceObjects) < maxIgnored {
				c.otherNamespaceObjects = append(c.otherNamespaceObjects, object)
			}
			continue
		}

		c.objects = append(c.objects, object)
		if err != nil {
			c.notes = append(c.notes, model.ConfigNote{Object: object, Reason: model.InvalidConfig, Text: err.Error()})
		} else {
			lv[name] = current[name]
		}

		if o, ok := lv[name]; ok {
			valid = append(valid, o)
		}
	}
	return valid
}

// addNotef adds a warning about an object. For MetalLB's ConfigMap, it limits the number of warnings, and translates
// field names such as spec.myASN into keys such as my-asn.
func (c *Configuration) addNotef(o model.ConfigObject, reason, format string, v ...any) {
	text := fmt.Sprintf(format, v...)
	if o.Kind == "ConfigMap" {
		c.configMapNoteCount++
		if c.configMapNoteCount > model.MaxWarnings {
			return
		}
		text = configMapKeyReplacer.Replace(text)
	}
	c.notes = append(c.notes, model.ConfigNote{Object: o, Reason: reason, Text: text})
}

// resolve computes the pools and peers from the current objects. config is the active version of the ConfigMap.
func (c *Configuration) resolve(objs *Objects, config *PoolConfig) {
	c.objects = nil
	c.resolvedPools = nil
	c.notes = nil
	c.otherNamespaceObjects = nil
	c.configMapNoteCount = 0
	c.namespace = objs.Namespace

	// Process the pools first, so that the next two lines count only pools.
	pools := c.pools.update(c, objs.AddressPools)
	c.hasPools = len(c.objects) > 0
	c.hasPoolsElsewhere = len(c.otherNamespaceObjects) > 0
	advertisements := c.advertisements.update(c, objs.L2Advertisements)
	c.poolErrors = summarizeErrors(c.notes)

	// If two pools overlap, the older one keeps the addresses.
	slices.SortStableFunc(pools, func(a, b *PoolObject) int { return a.created.Compare(b.created) })
	ranges := map[*PoolObject][]model.AddrRange{}
	for i, p := range pools {
		ranges[p] = c.disjointRanges(p, pools[:i], ranges)
	}

	// Build the final pools in allocation order, each with the L2Advertisements that select it.
	slices.SortFunc(pools, compareAllocationOrder)
	for _, o := range pools {
		p := o.pool
		p.Ranges = ranges[o]
		p.Namespaces = o.selectedNamespaces(objs.SelectNamespaces)

		for _, a := range advertisements {
			if a.selectsPool(o) {
				p.L2Advertisements = append(p.L2Advertisements, a.advertisement)
			}
		}
		c.resolvedPools = append(c.resolvedPools, p)
	}

	c.resolveBGP(objs, config)
	selectsPool := func(a *advertisementConfig, i int) bool { return a.selectsPool(pools[i]) }
	c.attachAdvertisements(c.bgp.activeAdvertisements, c.resolvedPools, selectsPool, objs.Nodes)

	// Check the advertisements in the ConfigMap too. Its pools already contain them, so attach them to throwaway copies,
	// only to collect the warnings.
	copies := slices.Clone(config.Pools)
	for i := range copies {
		copies[i].BGPAdvertisements = nil
	}
	namesPool := func(a *advertisementConfig, i int) bool { return a.pools[0] == copies[i].Name }
	c.attachAdvertisements(config.advertisements, copies, namesPool, objs.Nodes)
}

// compareAllocationOrder sorts pools with a serviceAllocation first, then by priority with 0 last, then by name.
func compareAllocationOrder(a, b *PoolObject) int {
	return cmp.Or(
		-model.CompareBool(a.hasServiceAllocation, b.hasServiceAllocation),
		model.CompareBool(a.priority == 0, b.priority == 0),
		cmp.Compare(a.priority, b.priority),
		cmp.Compare(a.pool.Name, b.pool.Name),
	)
}

// noteOtherNamespaces adds a note about each object in another namespace.
func (c *Configuration) noteOtherNamespaces(l *model.LoadBalancing) {
	l.HasPoolsInOtherNamespaces = c.hasPoolsElsewhere
	l.Objects = slices.Concat(l.Objects, c.otherNamespaceObjects)
	l.Notes = slices.Clip(l.Notes)

	for _, o := range c.otherNamespaceObjects {
		l.Notes = append(l.Notes, model.ConfigNote{
			Object: o,
			Reason: model.NotServed,
			Text: fmt.Sprintf("minato ignores this %s, because it reads pools only in namespace %s; move it there, or give "+
				"minato-agent --pool-namespace=%s", o.Kind, c.namespace, o.Name.Namespace),
		})
	}
}

// NodeLabelKeys returns the keys of the labels by which advertisements and peers select nodes.
func (c *Configuration) NodeLabelKeys() map[string]bool {
	selectors := slices.Clone(c.bgp.nodeSelectors)
	for _, o := range c.advertisements {
		selectors = append(selectors, o.advertisement.Nodes...)
		for _, p := range o.advertisement.Preferred {
			selectors = append(selectors, p.Nodes)
		}
	}

	keys := map[string]bool{}
	for _, r := range slices.Concat(selectors...) {
		keys[r.Key] = true
	}
	return keys
}

// disjointRanges returns the ranges of pool p without those that overlap an earlier range of p or a range of an older
// pool. It adds a note for each dropped range. The map ranges holds the results for the older pools.
func (c *Configuration) disjointRanges(p *PoolObject, older []*PoolObject,
	ranges map[*PoolObject][]model.AddrRange) (kept []model.AddrRange) {
	for _, r := range p.pool.Ranges {
		overlapsWith := ""
		if slices.ContainsFunc(kept, r.Overlaps) {
			overlapsWith = "another range of this pool"
		}

		for _, o := range older {
			if i := slices.IndexFunc(ranges[o], r.Overlaps); i >= 0 {
				overlapsWith = fmt.Sprintf("%s of the older pool %q", ranges[o][i], o.pool.Name)
			}
		}

		if overlapsWith == "" {
			kept = append(kept, r)
			continue
		}
		c.addNotef(p.pool.Object, model.NotServed, "%s is not used, because it overlaps with %s", r, overlapsWith)
	}
	return kept
}

// selectedNamespaces returns the namespaces that the pool serves, or nil if it serves all of them.
func (o *PoolObject) selectedNamespaces(matching func(model.Selectors) []string) []string {
	selected := slices.Clone(o.pool.Namespaces)
	if len(o.namespaceSelectors) > 0 {
		selected = append(selected, matching(o.namespaceSelectors)...)
	}
	slices.Sort(selected)
	return slices.Compact(selected)
}

// poolSelection selects the pools of an advertisement by name and by label. If both are empty, it selects all pools.
type poolSelection struct {
	pools     []string
	selectors model.Selectors
}

func (ps *poolSelection) selectsPool(p *PoolObject) bool {
	if len(ps.pools) == 0 && len(ps.selectors) == 0 {
		return true
	}
	if slices.Contains(ps.pools, p.pool.Name) {
		return true
	}
	return len(ps.selectors) > 0 && ps.selectors.Match(p.labels)
}

// summarizeErrors joins the notes about invalid objects into one message.
func summarizeErrors(notes []model.ConfigNote) string {
	var messages []string
	for _, n := range notes {
		if n.Reason == model.InvalidConfig {
			messages = append(messages, fmt.Sprintf("%s %s: %s", n.Object.Kind, n.Object.Name.Name, n.Text))
		}
	}
	return strings.Join(messages, "; ")
}
