package corefile

import (
	"net/netip"
	"slices"
	"strings"

	mdns "github.com/miekg/dns"

	"minato/internal/dns/directive"
)

var aclPlugin = plugin{
	name:       "acl",
	parse:      (*parser).parseACL,
	takesZones: true,
	doc:        "all actions, but no metrics or extended errors",
}

var aclActions = map[string]directive.Action{
	"allow":  nil,
	"block":  &directive.Denial{Rcode: mdns.RcodeRefused},
	"filter": &directive.Denial{Rcode: mdns.RcodeSuccess},
	"drop":   &directive.Denial{Drop: true},
}

// aclRules holds the acl directives of a server block. The first policy that matches a query decides.
type aclRules []aclRule

// aclRule is one acl directive. It controls which clients may query the names in its zones.
type aclRule struct {
	Zones    directive.Zones
	Policies []aclPolicy
}

// aclPolicy is one line in the block of an acl directive, such as "block type A net 10.0.0.0/8".
type aclPolicy struct {
	Action  directive.Action
	Types   []uint16       // empty matches all query types
	Clients []netip.Prefix // empty matches all clients
}

// Compile implements directive.Plugin.
func (as aclRules) Compile() (directive.Handler, error) { return as.actionFor, nil }

// actionFor returns the action of the first policy that matches q. A nil action lets the query pass.
func (as aclRules) actionFor(q *directive.Query) directive.Action {
	client := q.Client.WithZone("").Unmap()
	containsClient := func(p netip.Prefix) bool { return p.Contains(client) }
	for _, a := range as {
		if !a.Zones.Contains(q.Name.Wire()) {
			continue
		}
		for _, p := range a.Policies {
			matchesType := len(p.Types) == 0 || slices.Contains(p.Types, q.Type)
			if matchesType && (len(p.Clients) == 0 || slices.ContainsFunc(p.Clients, containsClient)) {
				return p.Action
			}
		}
	}
	return nil
}

// parseACL parses an acl directive. An acl that uses an environment variable cannot be evaluated, so it fails closed
// and blocks all clients.
func (p *parser) parseACL(l *line) error {
	var rule aclRule
	zones, err := p.directiveZones(l, l.words[1:])
	policies := l.block
	if envVar := l.firstEnvVar(); envVar != "" {
		p.warn(l, "minato does not know CoreDNS's environment variable %s, so this acl blocks all clients", envVar)
		policies = []*line{{words: []string{"block"}}}

		// Block queries for all names if the zone arguments are invalid or contain an environment variable.
		zonesUnknown := err != nil || (&line{words: l.words}).firstEnvVar() != ""
		if zonesUnknown {
			zones = []string{"."}
		}
	} else if err != nil {
		return err
	}

	if rule.Zones, err = directive.ParseZones(zones); err != nil {
		return l.errorf("acl: %v", err)
	}

	for _, option := range policies {
		policy, err := parseACLPolicy(option)
		if err != nil {
			return err
		}
		rule.Policies = append(rule.Policies, policy)
	}

	rules := findOrAddPlugin(p, "acl", new(aclRules))
	*rules = append(*rules, rule)
	return nil
}

// parseACLPolicy parses "ACTION [type QTYPE...] [net SOURCE...]".
func parseACLPolicy(option *line) (policy aclPolicy, err error) {
	var ok bool
	if policy.Action, ok = aclActions[strings.ToLower(option.words[0])]; !ok {
		return policy, option.errorf("acl: %q is not allow, block, filter or drop", option.words[0])
	}

	// Group the words by the keyword that precedes them.
	isKeyword := func(w string) bool { return strings.EqualFold(w, "type") || strings.EqualFold(w, "net") }
	valuesBySection := map[string][]string{}
	section := ""
	for i := 1; i < len(option.words); i++ {
		w := option.words[i]
		switch {
		case !isKeyword(w) && section == "":
			return policy, option.errorf("acl: %q is neither type nor net", w)
		case !isKeyword(w):
			valuesBySection[section] = append(valuesBySection[section], w)
		case i+1 == len(option.words) || isKeyword(option.words[i+1]): // a keyword without a value
			return policy, option.errorf("acl: %s needs a value", w)
		default:
			section = strings.ToLower(w)
		}
	}

	// "type *" and "net *" match everything, so treat them as if they were absent. CoreDNS reads "type None" as "type *".
	for section, words := range valuesBySection {
		if slices.Contains(words, "*") || (section == "type" && slices.Contains(words, "None")) {
			delete(valuesBySection, section)
		}
	}

	for _, w := range valuesBySection["type"] {
		t, ok := mdns.StringToType[w]
		if !ok {
			return policy, option.errorf("acl: %q is not a record type", w)
		}
		policy.Types = append(policy.Types, t)
	}

	for _, w := range valuesBySection["net"] {
		// A source is a CIDR, or a single address that stands for a /32 or /128.
		prefix, err := netip.ParsePrefix(w)
		if a, errAddr := netip.ParseAddr(w); errAddr == nil && a.Zone() == "" {
			prefix = netip.PrefixFrom(a, a.BitLen())
		} else if err != nil {
			return policy, option.errorf("acl: %q is neither an address nor a range of addresses", w)
		}
		policy.Clients = append(policy.Clients, prefix)
	}
	return policy, nil
}
