package metallb

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// These constants locate the ConfigMap that MetalLB read up to v0.12 (see its internal/config/config.go).
// PoolConfigNamespace is also the default namespace for the custom resources.
const (
	PoolConfigNamespace = "metallb-system"
	PoolConfigName      = "config"
	poolConfigKey       = "config"
)

// PoolConfig holds the pools and peers from one version of MetalLB's ConfigMap. If Err is set, it has neither.
type PoolConfig struct {
	Pools         []model.Pool
	NoEffectNotes []string // notes about parts that are valid but have no effect
	Err           error    // shown to the user; includes the line number
	// BGPErrors are the errors in the BGP sections. Unlike Err, they leave the pools and the other entries usable.
	BGPErrors []string

	Name                            model.ObjectName // the ConfigMap's name
	UID                             string
	peers, profiles, advertisements []*BGPObject
}

// shouldReplace reports whether c should replace the active version of the ConfigMap. Either may be nil. A version with
// BGP errors never replaces an error-free one, so that a typo in a peer does not close its session.
func (c *PoolConfig) shouldReplace(active *PoolConfig) bool {
	if c == nil {
		return true
	}
	if c.Err != nil {
		return false
	}
	return len(c.BGPErrors) == 0 || active == nil || len(active.BGPErrors) > 0
}

func (c *PoolConfig) objectRef() model.ConfigObject {
	return model.ConfigObject{APIVersion: "v1", Kind: "ConfigMap", Name: c.Name, UID: c.UID}
}

// parseConfigMap parses MetalLB's ConfigMap. It has no side effects.
func parseConfigMap(o *corev1.ConfigMap) *PoolConfig {
	text, ok := o.Data[poolConfigKey]
	if !ok {
		keys := slices.Sorted(maps.Keys(o.Data))
		return &PoolConfig{
			Name: model.NameOf(o),
			UID:  string(o.UID),
			Err:  fmt.Errorf("there is no key %q, only %q", poolConfigKey, keys),
		}
	}

	p := poolParser{
		config:  &PoolConfig{Name: model.NameOf(o), UID: string(o.UID)},
		created: o.CreationTimestamp.UTC(),
		bgp:     bgpSections{advertisements: map[string]*yaml.Node{}},
	}
	if err := p.parseYAML(text); err != nil {
		return &PoolConfig{Name: model.NameOf(o), UID: string(o.UID), Err: err}
	}
	return p.config
}

// parseYAML parses the configuration strictly. An unknown key is an error, because it may be an important setting.
func (p *poolParser) parseYAML(text string) error {
	decoder := yaml.NewDecoder(strings.NewReader(text))
	document, err := nextDocument(decoder)
	switch {
	case errors.Is(err, io.EOF):
		return nil
	case err != nil:
		return fmt.Errorf("not valid YAML: %s", strings.TrimPrefix(redact.ParseError(err), "yaml: "))
	}

	err = decodeMapping(document, "the configuration", map[string]nodeDecoder{
		"address-pools":   func(n *yaml.Node) error { return decodeList(n, "address-pools", p.parsePool) },
		"peers":           storeNode(&p.bgp.peers),
		"bgp-communities": storeNode(&p.bgp.communities),
		"bfd-profiles":    storeNode(&p.bgp.profiles),
	})
	if err != nil {
		return err
	}

	p.parseBGP()

	// Warn about a second document, even if it is not valid YAML. MetalLB ignores it too.
	const ignored = "only the first YAML document is read; put everything into it"
	if extraDocument, err := nextDocument(decoder); err == nil {
		p.noteUnused(extraDocument, ignored)
	} else if !errors.Is(err, io.EOF) {
		p.config.NoEffectNotes = append(p.config.NoEffectNotes, ignored)
	}
	return nil
}

// nextDocument returns the root node of the next YAML document that is not empty, or io.EOF if there is none.
func nextDocument(d *yaml.Decoder) (*yaml.Node, error) {
	for {
		var document yaml.Node
		if err := d.Decode(&document); err != nil {
			return nil, err
		}
		if content := document.Content[0]; content.Kind != yaml.ScalarNode || content.Tag != "!!null" {
			return content, nil
		}
	}
}

// poolParser parses the YAML in MetalLB's ConfigMap into a PoolConfig.
type poolParser struct {
	config     *PoolConfig
	rangeCount int // address ranges in all pools so far

	created          time.Time // the ConfigMap's creation time
	bgp              bgpSections
	bgpYAMLNodeCount int // YAML nodes in the BGP entries so far
}

// noteUnused records that the part of the configuration at n has no effect.
func (p *poolParser) noteUnused(n *yaml.Node, format string, v ...any) {
	p.config.NoEffectNotes = append(p.config.NoEffectNotes, fmt.Sprintf("line %d: %s", n.Line, fmt.Sprintf(format, v...)))
}

// parsePool parses one entry of address-pools, and adds it to the configuration.
func (p *poolParser) parsePool(n *yaml.Node) error {
	pool := model.Pool{AutoAssign: true, Object: p.config.objectRef()}
	var protocol string
	var addresses, advertisements *yaml.Node
	err := decodeMapping(n, "a pool", map[string]nodeDecoder{
		"name":               decodeScalar(&pool.Name),
		"protocol":           decodeScalar(&protocol),
		"auto-assign":        decodeScalar(&pool.AutoAssign),
		"avoid-buggy-ips":    decodeScalar(&pool.AvoidBuggyIPs),
		"addresses":          storeNode(&addresses),
		"bgp-advertisements": storeNode(&advertisements),
	})
	if err != nil {
		return err
	}

	switch {
	case pool.Name == "":
		return errorAt(n, "a pool has no name")
	case slices.ContainsFunc(p.config.Pools, func(o model.Pool) bool { return o.Name == pool.Name }):
		return errorAt(n, "duplicate definition of pool %q", pool.Name)
	case addresses == nil:
		return errorAt(n, "pool %q has no addresses", pool.Name)
	}

	switch protocol {
	case "layer2":
		if !isEmpty(advertisements) {
			return errorAt(advertisements, "pool %q is a layer2 pool and cannot have bgp-advertisements", pool.Name)
		}
	case "bgp":
		// With Advertised set, only L2 advertisements cause ARP and NDP announcements, and a BGP pool has none.
		pool.RestrictedByAdvertisements = true
		p.bgp.advertisements[pool.Name] = advertisements
	default:
		return errorAt(n, "pool %q has an unknown protocol %q; the protocols are layer2 and bgp", pool.Name, protocol)
	}

	err = decodeList(addresses, "addresses", func(n *yaml.Node) error { return p.addRange(&pool, n) })
	if err == nil && len(pool.Ranges) == 0 {
		err = errorAt(addresses, "pool %q has no addresses", pool.Name)
	}

	p.config.Pools = append(p.config.Pools, pool)
	return err
}

// addRange parses one entry of a pool's addresses. As in MetalLB, overlapping ranges are an error.
func (p *poolParser) addRange(pool *model.Pool, n *yaml.Node) error {
	var s string
	if err := decodeScalar(&s)(n); err != nil {
		return err
	}

	r, err := model.ParseRange(s)
	if err != nil {
		return errorAt(n, "pool %q: %w", pool.Name, err)
	}

	p.rangeCount++
	if p.rangeCount > maxPoolRanges {
		return errorAt(n, "there are more than %d ranges; join some of them", maxPoolRanges)
	}

	// Compare with all earlier pools, and then with this pool itself.
	for i := range len(p.config.Pools) + 1 {
		other := pool
		if i < len(p.config.Pools) {
			other = &p.config.Pools[i]
		}
		for _, o := range other.Ranges {
			if r.Overlaps(o) {
				return errorAt(n, "pool %q: %s overlaps with %s of pool %q", pool.Name, s, o, other.Name)
			}
		}
	}

	pool.Ranges = append(pool.Ranges, r)
	return nil
}

// ConfigMapConverter returns a pure function that parses the ConfigMap named PoolConfigName in namespace. For any other
// ConfigMap, the function returns false.
func ConfigMapConverter(namespace string) func(*corev1.ConfigMap) (c *PoolConfig, ok bool) {
	return func(o *corev1.ConfigMap) (*PoolConfig, bool) {
		if o.Namespace != namespace || o.Name != PoolConfigName {
			return nil, false
		}
		return parseConfigMap(o), true
	}
}

// replacedPools returns copies of the ConfigMap's pools, marked as Replaced. During a migration to IPAddressPools, they
// let a Service keep its address even if the IPAddressPool for it has not been created yet.
func (c *PoolConfig) replacedPools() (pools []model.Pool) {
	if c == nil {
		return nil
	}
	for _, p := range c.Pools {
		p.Replaced = true
		pools = append(pools, p)
	}
	return pools
}
