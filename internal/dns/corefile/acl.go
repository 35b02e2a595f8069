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

// aclRules are those of a server block. The first policy that matches counts.
type aclRules []aclRule

// aclRule says which clients may ask about the names in some zones.
type aclRule struct {
	Zones    directive.Zones
	Policies []aclPolicy
}

// aclPolicy is a line of an acl.
type aclPolicy struct {
	Action  directive.Action
	Types   []uint16       // empty: all
	Clients []netip.Prefix // empty: all
}

// Compile is for directive.Plugin.
func (as aclRules) Compile() (directive.Handler, error) { return as.actionFor, nil }

func (as aclRules) actionFor(q *directive.Query) directive.Action {
	client := q.Client.WithZone("").Unmap()
	containsClient := func(p netip.Prefix) bool { return p.Contains(client) }
	for _, a := range as {
		if !a.Zones.Contains(q.Name.Wire()) {
			continue
		}
		for _, p := range a.Policies {
			if (len(p.Types) == 0 || slices.Contains(p.Types, q.Type)) &&
				(len(p.Clients) == 0 || slices.ContainsFunc(p.Clients, containsClient)) {
				return p.Action
			}
		}
	}
	return nil
}

// parseACL reads which clients may ask.
func (r *parser) parseACL(l *line) error {
	var rule aclRule
	zones, err := r.directiveZones(l, l.words[1:])
	policies := l.block
	if v := l.firstEnvVar(); v != "" {
		r.warn(l, "minato does not know CoreDNS's environment variable %s, so this acl blocks all clients", v)
		policies = []*line{{words: []string{"block"}}}
		if err != nil || (&line{words: l.words}).firstEnvVar() != "" {
			zones = []string{"."}
		}
	} else if err != nil {
		return err
	}

	if rule.Zones, err = directive.ParseZones(zones); err != nil {
		return l.errorf("acl: %v", err)
	}

	for _, s := range policies {
		p, err := parseACLPolicy(s)
		if err != nil {
			return err
		}
		rule.Policies = append(rule.Policies, p)
	}

	rules := pluginConfig(r, "acl", new(aclRules))
	*rules = append(*rules, rule)
	return nil
}

// parseACLPolicy reads "ACTION [type QTYPE...] [net SOURCE...]".
func parseACLPolicy(option *line) (policy aclPolicy, err error) {
	var ok bool
	if policy.Action, ok = aclActions[strings.ToLower(option.words[0])]; !ok {
		return policy, option.errorf("acl: %q is not allow, block, filter or drop", option.words[0])
	}

	isSection := func(w string) bool { return strings.EqualFold(w, "type") || strings.EqualFold(w, "net") }
	values := map[string][]string{}
	for i, section := 1, ""; i < len(option.words); i++ {
		switch w := option.words[i]; {
		case !isSection(w) && section == "":
			return policy, option.errorf("acl: %q is neither type nor net", w)
		case !isSection(w):
			values[section] = append(values[section], w)
		case i+1 == len(option.words) || isSection(option.words[i+1]):
			return policy, option.errorf("acl: %s needs a value", w)
		default:
			section = strings.ToLower(w)
		}
	}

	for section, words := range values {
		if slices.Contains(words, "*") || (section == "type" && slices.Contains(words, "None")) { // CoreDNS's code for *
			delete(values, section)
		}
	}

	for _, w := range values["type"] {
		t, ok := mdns.StringToType[w]
		if !ok {
			return policy, option.errorf("acl: %q is not a record type", w)
		}
		policy.Types = append(policy.Types, t)
	}

	for _, w := range values["net"] {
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
