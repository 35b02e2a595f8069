package corefile

import (
	"slices"
	"strconv"
	"strings"

	mdns "github.com/miekg/dns"
)

var rewritePlugin = plugin{
	name:  "rewrite",
	parse: (*parser).parseRewrite,
	doc:   "`name`, `type`, `ttl` and `rcode` rules, but not `edns0`, `class` or `cname`",
}

var matchKinds = map[string]MatchKind{
	"exact":     MatchExact,
	"prefix":    MatchPrefix,
	"suffix":    MatchSuffix,
	"substring": MatchSubstring,
	"regex":     MatchRegex,
}

// parseRewrite parses a rewrite directive. As in CoreDNS, its arguments may continue in a block, on any number of
// lines.
func (p *parser) parseRewrite(l *line) error {
	words := slices.Clone(l.words[1:])
	for _, s := range l.block {
		words = append(words, s.words...)
	}

	// The syntax is "[stop|continue] FIELD [MATCH-KIND] ARGS... [answer ...]".
	var rule Rewrite
	if len(words) > 0 && (strings.EqualFold(words[0], "stop") || strings.EqualFold(words[0], "continue")) {
		rule.Continue = strings.EqualFold(words[0], "continue")
		words = words[1:]
	}

	var answerClauses []string
	if i := slices.Index(words, "answer"); i >= 0 {
		words, answerClauses = words[:i], words[i:]
	}
	if ok, err := p.parseRewriteRule(l, words, &rule); err != nil || !ok {
		return err // nil for an unsupported rule, which only causes a warning
	}
	if err := parseAnswerRewrites(l, answerClauses, &rule); err != nil {
		return err
	}

	if rule.Match.Kind == MatchPrefix || rule.Match.Kind == MatchSubstring {
		// CoreDNS appends a dot even to prefix and substring patterns, so the prefix "web" matches "web.a" but not
		// "webapp.a".
		rule.Match.Text = mdns.Fqdn(rule.Match.Text)
		if rule.Field == RewriteName {
			rule.To = mdns.Fqdn(rule.To)
		}
	}

	// minato always restores the client's original name in the reply. CoreDNS does so only for an exact match or with an
	// "answer" clause, so report the difference for all other rules.
	isNameRewrite := func(a AnswerRewrite) bool { return !a.RewritesTarget }
	restoresNames := rule.Match.Kind == MatchExact || rule.RestoreNamesInReply ||
		slices.ContainsFunc(rule.Answers, isNameRewrite)
	if rule.Field == RewriteName && !restoresNames {
		p.noteDifference(l, "rewrite: minato gives the records the name that was asked for, "+
			"but CoreDNS needs `answer auto` for that")
	}

	rules := findOrAddPlugin(p, "rewrite", new(Rewrites))
	*rules = append(*rules, rule)
	if rule.Field == RewriteName {
		p.currentBlock().RewritesNames = true
	}
	return l.checkCompiles(Rewrites{rule})
}

// parseRewriteRule parses "FIELD [MATCH-KIND] ARGS..." into rule. If the rule is not supported, it warns and returns
// false.
func (p *parser) parseRewriteRule(l *line, words []string, rule *Rewrite) (ok bool, err error) {
	argCounts := map[string]int{"name": 2, "type": 2, "ttl": 2, "rcode": 3} // arguments after the kind of match
	fields := map[string]RewriteField{
		"name":  RewriteName,
		"type":  RewriteType,
		"ttl":   RewriteTTL,
		"rcode": RewriteRcode,
	}

	if len(words) > 0 {
		words[0] = strings.ToLower(words[0])
	}
	if len(words) == 0 || argCounts[words[0]] == 0 {
		p.warn(l, "rewrite %s is not supported, so it has no effect", strings.Join(words[:min(1, len(words))], " "))
		return false, nil
	}

	rule.Field = fields[words[0]]
	args := words[1:]
	wantArgs := argCounts[words[0]]
	// The first argument may be the kind of match, as in "rewrite name regex FROM TO". "rewrite type" has no such
	// argument.
	if rule.Field != RewriteType && len(args) > wantArgs {
		rule.Match.Kind, ok = matchKinds[strings.ToLower(args[0])]
		if !ok && len(args) > wantArgs+1 {
			return false, l.errorf("rewrite %s has too many arguments; each rule needs a rewrite of its own", words[0])
		}
		if !ok {
			p.warn(l, "rewrite %s %s is not supported, so it has no effect", words[0], args[0])
			return false, nil
		}
		args = args[1:]
	}

	if len(args) == 3 && rule.Field == RewriteName && args[2] == "metadata" {
		p.warn(l, "rewrite with metadata is not supported, so it has no effect")
		return false, nil
	}
	if len(args) != wantArgs {
		return false, l.errorf("rewrite %s needs %d arguments; before them may be exact, prefix, suffix, substring or regex",
			words[0], wantArgs)
	}

	switch rule.Field {
	case RewriteType:
		rule.From, rule.To = args[0], args[1]
	case RewriteTTL:
		rule.Match.Text = args[0]
		if rule.TTLRange, ok = parseTTLRange(args[1]); !ok {
			return false, l.errorf("rewrite ttl needs a number of seconds, or a range such as 5-30, not %q", args[1])
		}
	case RewriteRcode:
		rule.Match.Text = args[0]
		rule.From = args[1]
		rule.To = args[2]
	default:
		rule.Match.Text, rule.To = args[0], args[1]
	}
	return true, nil
}

// parseTTLRange parses "30", "5-30", "5-" or "-30" into a minimum and a maximum TTL in seconds.
func parseTTLRange(s string) (ttl [2]int, ok bool) {
	const maxSeconds = 1<<31 - 1 // RFC 2181, 8
	from, to, isRange := strings.Cut(s, "-")
	if !isRange {
		to = from
	}

	// A bound that is left out, as in "5-" or "-30", keeps its default: 0 or maxSeconds.
	ttl[1] = maxSeconds
	for i, text := range []string{from, to} {
		if text == "" && isRange && s != "-" {
			continue
		}
		n, err := strconv.Atoi(text)
		if err != nil || n < 0 || n > maxSeconds {
			return ttl, false
		}
		ttl[i] = n
	}
	return ttl, ttl[0] <= ttl[1]
}

// parseAnswerRewrites parses the "answer" clauses of a rewrite directive. Only the first clause needs the keyword
// "answer".
func parseAnswerRewrites(l *line, words []string, rule *Rewrite) error {
	newAnswerRewrite := func(from, to string) AnswerRewrite {
		return AnswerRewrite{Match: Match{Kind: MatchRegex, Text: from}, To: to}
	}

	for len(words) > 0 {
		// The short form is "answer FROM TO", without the keyword "name" or "value".
		isShortForm := words[0] == "answer" && (len(words) == 3 || (len(words) > 3 && words[3] == "answer"))
		if words[0] == "answer" {
			words = words[1:]
		}

		switch {
		case len(words) > 0 && words[0] == "auto" && rule.Field == RewriteName:
			rule.RestoreNamesInReply = true
			words = words[1:]
		case isShortForm: // "answer FROM TO" means "answer name FROM TO"
			rule.Answers = append(rule.Answers, newAnswerRewrite(words[0], words[1]))
			words = words[2:]
		case len(words) >= 3 && (words[0] == "name" || words[0] == "value"):
			answer := newAnswerRewrite(words[1], words[2])
			answer.RewritesTarget = words[0] == "value"
			rule.Answers = append(rule.Answers, answer)
			words = words[3:]
		default:
			return l.errorf("rewrite: \"answer %s\" must be `answer auto`, with a name, or `answer name` or "+
				"`answer value` with an expression and its replacement", strings.Join(words, " "))
		}
	}
	return nil
}
