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
	read:       (*reader).acl,
	takesZones: true,
	doc:        "all actions, but no metrics or extended errors",
}

var aclActions = map[string]directive.Action{
	"allow":  nil,
	"block":  &directive.Denial{Rcode: mdns.RcodeRefused},
	"filter": &directive.Denial{Rcode: mdns.RcodeSuccess},
	"drop":   &directive.Denial{Drop: true},
}

// acls are those of a server block. The first policy that matches counts.
type acls []acl

// acl says which clients may ask about the names in some zones.
type acl struct {
	Zones    directive.Zones
	Policies []policy
}

// policy is a line of an acl.
type policy struct {
	Action  directive.Action
	Types   []uint16       // empty: all
	Clients []netip.Prefix // empty: all
}

// Compile is for directive.Plugin.
func (all acls) Compile() (directive.Handler, error) { return all.verdict, nil }

func (all acls) verdict(q *directive.Query) directive.Action {
	client := q.Client.WithZone("").Unmap()
	has := func(p netip.Prefix) bool { return p.Contains(client) }
	for _, a := range all {
		if !a.Zones.Contains(q.Name.Wire()) {
			continue
		}
		for _, p := range a.Policies {
			if (len(p.Types) == 0 || slices.Contains(p.Types, q.Type)) &&
				(len(p.Clients) == 0 || slices.ContainsFunc(p.Clients, has)) {
				return p.Action
			}
		}
	}
	return nil
}

// acl reads which clients may ask.
func (r *reader) acl(l *line) error {
	var a acl
	zones, err := r.origins(l, l.words[1:])
	policies := l.block
	if v := l.variable(); v != "" {
		r.warn(l, "minato does not know CoreDNS's environment variable %s, so this acl blocks all clients", v)
		policies = []*line{{words: []string{"block"}}}
		if err != nil || (&line{words: l.words}).variable() != "" {
			zones = []string{"."}
		}
	} else if err != nil {
		return err
	}

	if a.Zones, err = directive.ParseZones(zones); err != nil {
		return l.errorf("acl: %v", err)
	}

	for _, s := range policies {
		p, err := aclPolicy(s)
		if err != nil {
			return err
		}
		a.Policies = append(a.Policies, p)
	}

	all := configOf(r, "acl", new(acls))
	*all = append(*all, a)
	return nil
}

// aclPolicy reads "ACTION [type QTYPE...] [net SOURCE...]".
func aclPolicy(s *line) (p policy, err error) {
	var ok bool
	if p.Action, ok = aclActions[strings.ToLower(s.words[0])]; !ok {
		return p, s.errorf("acl: %q is not allow, block, filter or drop", s.words[0])
	}

	isSection := func(w string) bool { return strings.EqualFold(w, "type") || strings.EqualFold(w, "net") }
	values := map[string][]string{}
	for i, section := 1, ""; i < len(s.words); i++ {
		switch w := s.words[i]; {
		case !isSection(w) && section == "":
			return p, s.errorf("acl: %q is neither type nor net", w)
		case !isSection(w):
			values[section] = append(values[section], w)
		case i+1 == len(s.words) || isSection(s.words[i+1]):
			return p, s.errorf("acl: %s needs a value", w)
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
			return p, s.errorf("acl: %q is not a record type", w)
		}
		p.Types = append(p.Types, t)
	}

	for _, w := range values["net"] {
		prefix, err := netip.ParsePrefix(w)
		if a, errAddr := netip.ParseAddr(w); errAddr == nil && a.Zone() == "" {
			prefix = netip.PrefixFrom(a, a.BitLen())
		} else if err != nil {
			return p, s.errorf("acl: %q is neither an address nor a range of addresses", w)
		}
		p.Clients = append(p.Clients, prefix)
	}
	return p, nil
}
