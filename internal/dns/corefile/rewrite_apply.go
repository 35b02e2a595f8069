package corefile

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	mdns "github.com/miekg/dns"

	"minato/internal/dns/directive"
)

// Rewrite replaces the name or type of a question, or changes the reply. In replies, records of the new name get the
// client's name again.
type Rewrite struct {
	Field      RewriteField
	Match      Match  // of the question's name; not for RewriteType
	To         string // a name, or what the match becomes; a type; a response code
	From       string // of RewriteType and RewriteRcode: what is replaced
	TTLRange   [2]int // of RewriteTTL: the least and the most, in seconds
	Continue   bool   // the next Rewrite is tried too
	Answers    []AnswerRewrite
	AnswerAuto bool // of RewriteName: names in replies are changed back; MatchExact always does so
}

// RewriteField is the part of a question or reply that a Rewrite changes.
type RewriteField uint8

// The supported fields of CoreDNS's plugin rewrite.
const (
	RewriteName RewriteField = iota
	RewriteType
	RewriteTTL
	RewriteRcode
)

// AnswerRewrite changes names in replies.
type AnswerRewrite struct {
	Value bool // changes the name that a record leads to, otherwise the name of the record
	Match Match
	To    string
}

// Match compares a name with Text, both in lower case and with a dot at the end. For MatchRegex, Text is an expression;
// {1} in its replacement stands for the match of the first group, and {0} for the whole match.
type Match struct {
	Kind MatchKind
	Text string
}

// MatchKind says which part of a name is compared.
type MatchKind uint8

// The kinds of comparison. MatchRegex and MatchExact replace the whole name, and the others only the part that matches.
const (
	MatchExact MatchKind = iota
	MatchPrefix
	MatchSuffix
	MatchSubstring
	MatchRegex
)

// matcher is a compiled Match.
type matcher struct {
	kind  MatchKind
	text  string
	regex *regexp.Regexp
}

func (m Match) compile() (compiled matcher, err error) {
	compiled = matcher{kind: m.Kind, text: strings.ToLower(m.Text)}
	switch m.Kind {
	case MatchExact, MatchSuffix:
		compiled.text = mdns.Fqdn(compiled.text)
	case MatchRegex:
		if compiled.regex, err = regexp.Compile(m.Text); err != nil {
			return compiled, fmt.Errorf("rewrite: %w", err)
		}
	}
	return compiled, nil
}

// replaceName returns the new name; ok is false when the name does not match.
func (m *matcher) replaceName(name, to string) (out string, ok bool) {
	switch m.kind {
	case MatchExact:
		return to, name == m.text
	case MatchPrefix:
		rest, ok := strings.CutPrefix(name, m.text)
		return to + rest, ok
	case MatchSuffix:
		rest, ok := strings.CutSuffix(name, m.text)
		return rest + to, ok
	case MatchSubstring:
		return strings.ReplaceAll(name, m.text, to), strings.Contains(name, m.text)
	}

	groups := m.regex.FindStringSubmatch(name)
	for i, g := range groups {
		to = strings.ReplaceAll(to, "{"+strconv.Itoa(i)+"}", g)
	}
	return to, groups != nil
}

// compiledRewrite is a compiled Rewrite. It compares names as text, because rewriting need not be fast.
type compiledRewrite struct {
	Rewrite
	match            matcher
	to               string
	fromCode, toCode int // types, or response codes
	answers          []compiledAnswerRewrite
}

type compiledAnswerRewrite struct {
	matcher
	to             string
	rewritesTarget bool
}

// Rewrites are those of a server block. The first one that matches counts, and after one with Continue the next too.
type Rewrites []Rewrite

// Compile is for directive.Plugin.
func (rules Rewrites) Compile() (directive.Handler, error) {
	return compileRules(rules, Rewrite.compile, applyRewrites)
}

func (r Rewrite) compile() (compiled *compiledRewrite, err error) {
	compiled = &compiledRewrite{Rewrite: r, to: strings.ToLower(r.To)}
	if compiled.match, err = r.Match.compile(); err != nil {
		return nil, err
	}

	switch r.Field {
	case RewriteName:
		if r.Match.Kind != MatchPrefix && r.Match.Kind != MatchSubstring {
			compiled.to = mdns.Fqdn(compiled.to)
		}
	case RewriteType:
		from, ok := mdns.StringToType[strings.ToUpper(r.From)]
		to, okTo := mdns.StringToType[strings.ToUpper(r.To)]
		if !ok || !okTo {
			return nil, fmt.Errorf("rewrite type %s %s: there is no such record type", r.From, r.To)
		}
		compiled.fromCode, compiled.toCode = int(from), int(to)
	case RewriteRcode:
		var errTo error
		compiled.fromCode, err = parseRcode(r.From)
		compiled.toCode, errTo = parseRcode(r.To)
		if err := cmp.Or(err, errTo); err != nil {
			return nil, fmt.Errorf("rewrite rcode: %w", err)
		}
	}

	for _, a := range r.Answers {
		m, err := a.Match.compile()
		if err != nil {
			return nil, err
		}
		compiled.answers = append(compiled.answers, compiledAnswerRewrite{m, strings.ToLower(a.To), a.Value})
	}
	return compiled, nil
}

type appliedRewrites []appliedRewrite

// appliedRewrite is a rewrite that matched a question, with the names before and after it.
type appliedRewrite struct {
	*compiledRewrite
	oldName, newName string
}

// applyRewrites returns nil if no rule matches.
func applyRewrites(rules []*compiledRewrite, q *directive.Query) directive.Action {
	query := directive.QueryRewrite{Name: q.Name.String(), Type: q.Type}
	var applied appliedRewrites
	for _, r := range rules {
		before := query.Name
		if !r.rewriteQuery(&query) {
			continue
		}
		applied = append(applied, appliedRewrite{r, before, query.Name})
		if !r.Continue {
			break
		}
	}

	if len(applied) == 0 {
		return nil
	}
	return &directive.QueryRewrite{Name: query.Name, Type: query.Type, RestoreReply: applied.restoreReply}
}

func (r *compiledRewrite) rewriteQuery(q *directive.QueryRewrite) bool {
	if r.Field == RewriteType {
		matches := int(q.Type) == r.fromCode
		if matches {
			q.Type = uint16(r.toCode)
		}
		return matches
	}
	to, ok := r.match.replaceName(q.Name, r.to)
	if ok && r.Field == RewriteName {
		q.Name = to
	}
	return ok
}

// restoreReply turns the reply to the rewritten question into one to the client's question. It applies the rules to the
// records, the last rule first. Records that still have the rewritten name get the client's name. CoreDNS does not do
// that, although resolvers ignore such records.
func (rules appliedRewrites) restoreReply(m *mdns.Msg, client mdns.Question) {
	rewritten := m.Question[0].Name
	m.Question[0] = client
	for _, section := range [][]mdns.RR{m.Answer, m.Ns, m.Extra} {
		for _, rr := range section {
			for _, rule := range slices.Backward(rules) {
				rule.rewriteRecord(rr)
			}
			if h := rr.Header(); strings.EqualFold(h.Name, rewritten) || strings.EqualFold(h.Name, client.Name) {
				h.Name = client.Name
			}
		}
	}

	for _, rule := range slices.Backward(rules) {
		if rule.Field == RewriteRcode && m.Rcode == rule.fromCode {
			m.Rcode = rule.toCode
		}
	}
}

// rewriteRecord applies the rule to one record of a reply.
func (r *appliedRewrite) rewriteRecord(rr mdns.RR) {
	h := rr.Header()
	if h.Rrtype == mdns.TypeOPT {
		return
	}
	if r.Field == RewriteTTL {
		h.Ttl = min(max(h.Ttl, uint32(r.TTLRange[0])), uint32(r.TTLRange[1]))
	}

	target := recordTarget(rr)
	for _, a := range slices.Backward(r.answers) {
		name := &h.Name
		if a.rewritesTarget {
			name = target
		}
		if name == nil {
			continue
		}
		if to, ok := a.replaceName(strings.ToLower(*name), a.to); ok {
			*name = mdns.Fqdn(to)
		}
	}

	if r.Field == RewriteName && (r.AnswerAuto || r.match.kind == MatchExact) {
		r.restoreName(&h.Name)
		if target != nil {
			r.restoreName(target)
		}
	}
}

// restoreName changes a name in a reply back, if it is the rewritten name or below it, or for MatchSuffix if it has the new
// suffix.
func (r *appliedRewrite) restoreName(name *string) {
	before, after := r.oldName, r.newName
	if r.match.kind == MatchSuffix {
		before, after = r.match.text, r.to
	}
	prefix, ok := strings.CutSuffix(strings.ToLower(*name), after)
	if ok && (r.match.kind == MatchSuffix || prefix == "" || strings.HasSuffix(prefix, ".")) {
		*name = prefix + before
	}
}

// recordTarget is the name that a record leads to, nil when it leads to none.
func recordTarget(rr mdns.RR) *string {
	switch rr := rr.(type) {
	case *mdns.CNAME:
		return &rr.Target
	case *mdns.SRV:
		return &rr.Target
	case *mdns.PTR:
		return &rr.Ptr
	case *mdns.MX:
		return &rr.Mx
	case *mdns.NS:
		return &rr.Ns
	}
	return nil
}
