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

// Rewrite is a rule that replaces the name or type of a query, or changes the reply. In the reply, records for the new
// name are renamed back to the name that the client queried.
type Rewrite struct {
	Field               RewriteField
	Match               Match  // selects queries by name; unused for RewriteType
	To                  string // the replacement: a name or part of one, a type, or a response code
	From                string // the type or response code to replace
	TTLRange            [2]int // minimum and maximum TTL in seconds, for RewriteTTL
	Continue            bool   // also try the next rule after a match
	Answers             []AnswerRewrite
	RestoreNamesInReply bool // undo a RewriteName in replies; implied by MatchExact
}

// RewriteField is the part of a query or reply that a Rewrite changes.
type RewriteField uint8

// The supported fields of CoreDNS's rewrite plugin.
const (
	RewriteName RewriteField = iota
	RewriteType
	RewriteTTL
	RewriteRcode
)

// AnswerRewrite changes names in replies.
type AnswerRewrite struct {
	RewritesTarget bool // rewrite the record's target, such as that of a CNAME, instead of its name
	Match          Match
	To             string
}

// Match selects names by comparing them with Text. Names are compared in lower case and with a trailing dot. For
// MatchRegex, Text is a regular expression; in the replacement, {0} expands to the whole match and {1} to the first
// group.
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

// replaceName returns name with the match replaced by to. ok is false if name does not match.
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

	// For MatchRegex, expand {0}, {1} and so on in the replacement.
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
	replacement      string
	fromCode, toCode int // record types or response codes, depending on Field
	answerRewrites   []compiledAnswerRewrite
}

type compiledAnswerRewrite struct {
	matcher
	replacement    string
	rewritesTarget bool
}

// Rewrites holds the rewrite rules of a server block. Evaluation stops at the first rule that matches, unless it has
// Continue set.
type Rewrites []Rewrite

// Compile implements directive.Plugin.
func (rules Rewrites) Compile() (directive.Handler, error) {
	return compileRules(rules, Rewrite.compile, applyRewrites)
}

func (r Rewrite) compile() (compiled *compiledRewrite, err error) {
	compiled = &compiledRewrite{Rewrite: r, replacement: strings.ToLower(r.To)}
	if compiled.match, err = r.Match.compile(); err != nil {
		return nil, err
	}

	switch r.Field {
	case RewriteName:
		// Add the final dot, except to a prefix or substring replacement, which need not be at the end of the name.
		if r.Match.Kind != MatchPrefix && r.Match.Kind != MatchSubstring {
			compiled.replacement = mdns.Fqdn(compiled.replacement)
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
		compiled.answerRewrites = append(compiled.answerRewrites, compiledAnswerRewrite{
			matcher:        m,
			replacement:    strings.ToLower(a.To),
			rewritesTarget: a.RewritesTarget,
		})
	}
	return compiled, nil
}

type appliedRewrites []appliedRewrite

// appliedRewrite is a rule that matched a query, with the queried name before and after the rule was applied.
type appliedRewrite struct {
	*compiledRewrite
	oldName, newName string
}

// applyRewrites applies the matching rules to q and returns the rewritten query, or nil if no rule matches.
func applyRewrites(rules []*compiledRewrite, q *directive.Query) directive.Action {
	query := directive.QueryRewrite{Name: q.Name.String(), Type: q.Type}
	var applied appliedRewrites
	for _, r := range rules {
		before := query.Name
		matched := r.rewriteQuery(&query)
		if !matched {
			continue
		}

		applied = append(applied, appliedRewrite{compiledRewrite: r, oldName: before, newName: query.Name})
		if !r.Continue {
			break
		}
	}

	if len(applied) == 0 {
		return nil
	}
	return &directive.QueryRewrite{Name: query.Name, Type: query.Type, RestoreReply: applied.restoreReply}
}

// rewriteQuery applies the rule to q, and reports whether it matched.
func (r *compiledRewrite) rewriteQuery(q *directive.QueryRewrite) bool {
	if r.Field == RewriteType {
		matches := int(q.Type) == r.fromCode
		if matches {
			q.Type = uint16(r.toCode)
		}
		return matches
	}

	to, ok := r.match.replaceName(q.Name, r.replacement)
	if ok && r.Field == RewriteName {
		q.Name = to
	}
	return ok
}

// restoreReply turns the reply to a rewritten query into a reply to the client's original query. It applies the rules
// to each record, last rule first.
//
// Unlike CoreDNS, it then renames any record that still has the rewritten name. The client would ignore such a record.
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

	// Apply the "answer" clauses. "answer name" changes the record's name. "answer value" changes its target, if it has
	// one.
	target := recordTarget(rr)
	for _, a := range slices.Backward(r.answerRewrites) {
		name := &h.Name
		if a.rewritesTarget {
			name = target
		}
		if name == nil {
			continue
		}
		if to, ok := a.replaceName(strings.ToLower(*name), a.replacement); ok {
			*name = mdns.Fqdn(to)
		}
	}

	// With "answer auto", change the rewritten name back to the original. A rule with an exact match always does that.
	if r.Field == RewriteName && (r.RestoreNamesInReply || r.match.kind == MatchExact) {
		r.restoreName(&h.Name)
		if target != nil {
			r.restoreName(target)
		}
	}
}

// restoreName changes a rewritten name, or a subdomain of it, back to the original. For a suffix rule, it replaces the
// new suffix with the old one in any name.
func (r *appliedRewrite) restoreName(name *string) {
	before, after := r.oldName, r.newName
	if r.match.kind == MatchSuffix {
		before, after = r.match.text, r.replacement
	}

	prefix, ok := strings.CutSuffix(strings.ToLower(*name), after)
	if ok && (r.match.kind == MatchSuffix || prefix == "" || strings.HasSuffix(prefix, ".")) {
		*name = prefix + before
	}
}

// recordTarget returns a pointer to the name that a record refers to, or nil if its type has no such name.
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
