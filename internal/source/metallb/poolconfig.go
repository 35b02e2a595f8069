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

// The ConfigMap that MetalLB read up to v0.12 (its internal/config/config.go), and the key in it. The namespace is the
// default for all pools.
const (
	PoolConfigNamespace = "metallb-system"
	PoolConfigName      = "config"
	poolConfigKey       = "config"
)

// PoolConfig is the pools and the peers of one configuration. With an Err there are none.
type PoolConfig struct {
	Pools  []model.Pool
	Unused []string // parts that are valid and have no effect
	Err    error    // with the line, for the user
	// BGPErrors are the errors in the parts for BGP. Unlike Err, they leave the pools and the other entries usable.
	BGPErrors []string

	Name                    model.ObjectName // of the ConfigMap
	UID                     string
	peers, profiles, routes []*BGPObject
}

// shouldReplace reports whether c takes the place of the configuration in force; each may be nil. A mistake in an entry for
// BGP must not end its session, so c then replaces no configuration that is free of errors.
func (c *PoolConfig) shouldReplace(active *PoolConfig) bool {
	return c == nil || (c.Err == nil && (len(c.BGPErrors) == 0 || active == nil || len(active.BGPErrors) > 0))
}

func (c *PoolConfig) objectRef() model.ConfigObject {
	return model.ConfigObject{APIVersion: "v1", Kind: "ConfigMap", Name: c.Name, UID: c.UID}
}

// parseConfigMap reads MetalLB's ConfigMap. It is pure.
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

// parseYAML reads the text strictly. An unknown key is an error, because it may be the one that matters.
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
	const ignored = "only the first YAML document is read; put everything into it" // as in MetalLB
	if extraDocument, err := nextDocument(decoder); err == nil {
		p.noteUnused(extraDocument, ignored)
	} else if !errors.Is(err, io.EOF) {
		p.config.Unused = append(p.config.Unused, ignored)
	}
	return nil
}

// nextDocument returns the content of the next document that has any. At the end, the error is io.EOF.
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

// poolParser builds a PoolConfig.
type poolParser struct {
	config     *PoolConfig
	rangeCount int // of all pools

	created      time.Time // of the ConfigMap
	bgp          bgpSections
	bgpNodeCount int // of the entries for BGP
}

func (p *poolParser) noteUnused(n *yaml.Node, format string, v ...any) {
	p.config.Unused = append(p.config.Unused, fmt.Sprintf("line %d: %s", n.Line, fmt.Sprintf(format, v...)))
}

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
		pool.Advertised = true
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

// addRange adds one entry of addresses. Ranges that overlap are an error, as in MetalLB.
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

// ConfigMapConverter returns a pure function that converts the ConfigMap PoolConfigName of a namespace; ok is false for
// any other.
func ConfigMapConverter(namespace string) func(*corev1.ConfigMap) (c *PoolConfig, ok bool) {
	return func(o *corev1.ConfigMap) (*PoolConfig, bool) {
		if o.Namespace != namespace || o.Name != PoolConfigName {
			return nil, false
		}
		return parseConfigMap(o), true
	}
}

// replacedPools returns the pools for a time in which others take their place. Without them, a Service would lose its
// address if its new pool is not the first one that is created.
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
