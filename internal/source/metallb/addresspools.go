package metallb

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
)

// Configuration joins MetalLB's custom resources.
type Configuration struct {
	pools                           lastValid[*PoolObject]
	advertisements                  lastValid[*AdvertisementObject]
	bgp                             bgpState
	newestConfigMap, validConfigMap *PoolConfig // the ConfigMap, and its last version without an error; each may be nil

	objects       []model.ConfigObject
	resolvedPools []model.Pool // in the order in which Services get their addresses
	notes         []model.ConfigNote
	problem       string // of pools and L2Advertisements; an error in an object for BGP changes no address

	configMapNoteCount int // about the ConfigMap; each is an Event, so there is a limit

	namespace                   string               // that counts
	ignored                     []model.ConfigObject // in other namespaces
	hasPools, hasPoolsElsewhere bool                 // IPAddressPools exist in the namespace, and in others
}

// maxIgnoredObjects bounds the work and the Events for the objects of one kind in other namespaces.
const maxIgnoredObjects = 100

// lastValid has the newest valid version of each object, so that a mistake takes nothing away that works.
type lastValid[T interface {
	refAndError() (model.ConfigObject, error)
}] map[model.ObjectName]T

// update returns the accepted version of all objects, in the order of their names. It passes over other namespaces.
func (lv lastValid[T]) update(c *Configuration, current map[model.ObjectName]T) (valid []T) {
	maps.DeleteFunc(lv, func(n model.ObjectName, _ T) bool { _, exists := current[n]; return !exists })
	limit := len(c.ignored) + maxIgnoredObjects
	for _, n := range slices.SortedFunc(maps.Keys(current), model.ObjectName.Compare) {
		object, err := current[n].refAndError()
		if n.Namespace != c.namespace {
			if len(c.ignored) < limit {
				c.ignored = append(c.ignored, object)
			}
			continue
		}

		c.objects = append(c.objects, object)
		if err != nil {
			c.notes = append(c.notes, model.ConfigNote{Object: object, Reason: model.InvalidConfig, Text: err.Error()})
		} else {
			lv[n] = current[n]
		}

		if o, ok := lv[n]; ok {
			valid = append(valid, o)
		}
	}
	return valid
}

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

// resolve makes the pools and the peers of the present objects. config is the ConfigMap in force.
func (c *Configuration) resolve(objs *Objects, config *PoolConfig) {
	c.objects = nil
	c.resolvedPools = nil
	c.notes = nil
	c.ignored = nil
	c.configMapNoteCount = 0
	c.namespace = objs.Namespace
	pools := c.pools.update(c, objs.AddressPools)
	c.hasPools = len(c.objects) > 0
	c.hasPoolsElsewhere = len(c.ignored) > 0
	advertisements := c.advertisements.update(c, objs.L2Advertisements)
	c.problem = summarizeErrors(c.notes)

	// Of two pools with the same address, the older one keeps it.
	slices.SortStableFunc(pools, func(a, objs *PoolObject) int { return a.created.Compare(objs.created) })
	ranges := map[*PoolObject][]model.AddrRange{}
	for i, p := range pools {
		ranges[p] = c.disjointRanges(p, pools[:i], ranges)
	}

	slices.SortFunc(pools, func(a, objs *PoolObject) int {
		return cmp.Or(-model.CompareBool(a.hasServiceAllocation, objs.hasServiceAllocation), model.CompareBool(a.priority == 0, objs.priority == 0),
			cmp.Compare(a.priority, objs.priority), cmp.Compare(a.pool.Name, objs.pool.Name))
	})

	for _, o := range pools {
		p := o.pool
		p.Ranges = ranges[o]
		p.Namespaces = o.selectedNamespaces(objs.Namespaces)
		for _, a := range advertisements {
			if a.selectsPool(o) {
				p.Advertisements = append(p.Advertisements, a.advertisement)
			}
		}
		c.resolvedPools = append(c.resolvedPools, p)
	}

	c.resolveBGP(objs, config)
	c.addRoutes(c.bgp.routes, c.resolvedPools, func(a *routeConfig, i int) bool { return a.selectsPool(pools[i]) }, objs.Nodes)

	// The pools of the ConfigMap have their advertisements already, so this is only for the notes.
	copies := slices.Clone(config.Pools)
	for i := range copies {
		copies[i].BGP = nil
	}

	c.addRoutes(config.routes, copies, func(a *routeConfig, i int) bool { return a.pools[0] == copies[i].Name },
		objs.Nodes)
}

// noteIgnored adds a note about each object in another namespace.
func (c *Configuration) noteIgnored(l *model.LoadBalancing) {
	l.HasPoolsInOtherNamespaces, l.Objects, l.Notes = c.hasPoolsElsewhere, slices.Concat(l.Objects,
		c.ignored), slices.Clip(l.Notes)
	for _, o := range c.ignored {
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

// disjointRanges returns the ranges of a pool that overlap neither with each other nor with those of older pools.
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

// selectedNamespaces returns the namespaces that the pool serves; nil if it serves all.
func (o *PoolObject) selectedNamespaces(matching func(model.Selectors) []string) []string {
	selected := slices.Clone(o.pool.Namespaces)
	if len(o.namespaceSelectors) > 0 {
		selected = append(selected, matching(o.namespaceSelectors)...)
	}
	slices.Sort(selected)
	return slices.Compact(selected)
}

// poolSelection has the pools of an advertisement, by name and by label. Without both, it is all pools.
type poolSelection struct {
	pools     []string
	selectors model.Selectors
}

func (ps *poolSelection) selectsPool(p *PoolObject) bool {
	return len(ps.pools)+len(ps.selectors) == 0 || slices.Contains(ps.pools, p.pool.Name) ||
		(len(ps.selectors) > 0 && ps.selectors.Match(p.labels))
}

// summarizeErrors joins the errors among some notes.
func summarizeErrors(notes []model.ConfigNote) string {
	var messages []string
	for _, n := range notes {
		if n.Reason == model.InvalidConfig {
			messages = append(messages, fmt.Sprintf("%s %s: %s", n.Object.Kind, n.Object.Name.Name, n.Text))
		}
	}
	return strings.Join(messages, "; ")
}
