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
	pools          accepted[*PoolObject]
	advertisements accepted[*AdvertisementObject]
	bgp            customBGP
	newest, valid  *PoolConfig // the ConfigMap, and its last version without an error; each may be nil

	objects []model.ConfigObject
	joined  []model.Pool // in the order in which Services get their addresses
	notes   []model.ConfigNote
	problem string // of pools and L2Advertisements; an error in an object for BGP changes no address

	configNotes int // about the ConfigMap; each is an Event, so there is a limit

	namespace                 string               // that counts
	ignored                   []model.ConfigObject // in other namespaces
	poolsHere, poolsElsewhere bool                 // IPAddressPools exist in the namespace, and in others
}

// maxIgnored bounds the work and the Events for the objects of one kind in other namespaces.
const maxIgnored = 100

// accepted has the newest valid version of each object, so that a mistake takes nothing away that works.
type accepted[T interface {
	config() (model.ConfigObject, error)
}] map[model.ObjectName]T

// follow returns the accepted version of all objects, in the order of their names. It passes over other namespaces.
func (a accepted[T]) follow(c *Configuration, all map[model.ObjectName]T) (valid []T) {
	maps.DeleteFunc(a, func(n model.ObjectName, _ T) bool { _, exists := all[n]; return !exists })
	limit := len(c.ignored) + maxIgnored
	for _, n := range slices.SortedFunc(maps.Keys(all), model.ObjectName.Compare) {
		object, err := all[n].config()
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
			a[n] = all[n]
		}

		if o, ok := a[n]; ok {
			valid = append(valid, o)
		}
	}
	return valid
}

func (c *Configuration) notef(o model.ConfigObject, reason, format string, v ...any) {
	text := fmt.Sprintf(format, v...)
	if o.Kind == "ConfigMap" {
		c.configNotes++
		if c.configNotes > model.MaxWarnings {
			return
		}
		text = configKeys.Replace(text)
	}
	c.notes = append(c.notes, model.ConfigNote{Object: o, Reason: reason, Text: text})
}

// join makes the pools and the peers of the present objects. config is the ConfigMap in force.
func (c *Configuration) join(b *Objects, config *PoolConfig) {
	c.objects = nil
	c.joined = nil
	c.notes = nil
	c.ignored = nil
	c.configNotes = 0
	c.namespace = b.Namespace
	pools := c.pools.follow(c, b.AddressPools)
	c.poolsHere = len(c.objects) > 0
	c.poolsElsewhere = len(c.ignored) > 0
	advertisements := c.advertisements.follow(c, b.L2Advertisements)
	c.problem = problemIn(c.notes)

	// Of two pools with the same address, the older one keeps it.
	slices.SortStableFunc(pools, func(a, b *PoolObject) int { return a.created.Compare(b.created) })
	ranges := map[*PoolObject][]model.AddrRange{}
	for i, p := range pools {
		ranges[p] = c.disjoint(p, pools[:i], ranges)
	}

	slices.SortFunc(pools, func(a, b *PoolObject) int {
		return cmp.Or(-model.CompareBool(a.selective, b.selective), model.CompareBool(a.priority == 0, b.priority == 0),
			cmp.Compare(a.priority, b.priority), cmp.Compare(a.pool.Name, b.pool.Name))
	})

	for _, o := range pools {
		p := o.pool
		p.Ranges = ranges[o]
		p.Namespaces = o.selectedNamespaces(b.Namespaces)
		for _, a := range advertisements {
			if a.selects(o) {
				p.Advertisements = append(p.Advertisements, a.advertisement)
			}
		}
		c.joined = append(c.joined, p)
	}

	c.joinBGP(b, config)
	c.addRoutes(c.bgp.routes, c.joined, func(a *routeConfig, i int) bool { return a.selects(pools[i]) }, b.Nodes)

	// The pools of the ConfigMap have their advertisements already, so this is only for the notes.
	copies := slices.Clone(config.Pools)
	for i := range copies {
		copies[i].BGP = nil
	}

	c.addRoutes(config.routes, copies, func(a *routeConfig, i int) bool { return a.pools[0] == copies[i].Name },
		b.Nodes)
}

// noteIgnored adds a note about each object in another namespace.
func (c *Configuration) noteIgnored(l *model.LoadBalancing) {
	l.HasPoolsInOtherNamespaces, l.Objects, l.Notes = c.poolsElsewhere, slices.Concat(l.Objects,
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
	selectors := slices.Clone(c.bgp.labels)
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

// disjoint returns the ranges of a pool that overlap neither with each other nor with those of older pools.
func (c *Configuration) disjoint(p *PoolObject, older []*PoolObject,
	ranges map[*PoolObject][]model.AddrRange) (out []model.AddrRange) {
	for _, r := range p.pool.Ranges {
		with := ""
		if slices.ContainsFunc(out, r.Overlaps) {
			with = "another range of this pool"
		}

		for _, o := range older {
			if i := slices.IndexFunc(ranges[o], r.Overlaps); i >= 0 {
				with = fmt.Sprintf("%s of the older pool %q", ranges[o][i], o.pool.Name)
			}
		}

		if with == "" {
			out = append(out, r)
			continue
		}
		c.notef(p.pool.Object, model.NotServed, "%s is not used, because it overlaps with %s", r, with)
	}
	return out
}

// selectedNamespaces returns the namespaces that the pool serves; nil if it serves all.
func (o *PoolObject) selectedNamespaces(matching func(model.Selectors) []string) []string {
	selected := slices.Clone(o.pool.Namespaces)
	if len(o.namespaces) > 0 {
		selected = append(selected, matching(o.namespaces)...)
	}
	slices.Sort(selected)
	return slices.Compact(selected)
}

// poolChoice has the pools of an advertisement, by name and by label. Without both, it is all pools.
type poolChoice struct {
	pools     []string
	selectors model.Selectors
}

func (o *poolChoice) selects(p *PoolObject) bool {
	return len(o.pools)+len(o.selectors) == 0 || slices.Contains(o.pools, p.pool.Name) ||
		(len(o.selectors) > 0 && o.selectors.Match(p.labels))
}

// problemIn joins the errors among some notes.
func problemIn(notes []model.ConfigNote) string {
	var all []string
	for _, n := range notes {
		if n.Reason == model.InvalidConfig {
			all = append(all, fmt.Sprintf("%s %s: %s", n.Object.Kind, n.Object.Name.Name, n.Text))
		}
	}
	return strings.Join(all, "; ")
}
