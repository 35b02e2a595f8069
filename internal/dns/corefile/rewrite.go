package corefile

import (
	"slices"
	"strconv"
	"strings"

	mdns "github.com/miekg/dns"
)

var rewritePlugin = plugin{
	name: "rewrite",
	read: (*reader).rewrite,
	doc:  "`name`, `type`, `ttl` and `rcode` rules, but not `edns0`, `class` or `cname`",
}

var matchKinds = map[string]MatchKind{
	"exact":     MatchExact,
	"prefix":    MatchPrefix,
	"suffix":    MatchSuffix,
	"substring": MatchSubstring,
	"regex":     MatchRegex,
}

// rewrite reads a rule. As with CoreDNS, its words may also be in a block, on any number of lines.
func (r *reader) rewrite(l *line) error {
	w := slices.Clone(l.words[1:])
	for _, s := range l.block {
		w = append(w, s.words...)
	}

	var rule Rewrite
	if len(w) > 0 && (strings.EqualFold(w[0], "stop") || strings.EqualFold(w[0], "continue")) {
		rule.Continue = strings.EqualFold(w[0], "continue")
		w = w[1:]
	}

	var answers []string
	if i := slices.Index(w, "answer"); i >= 0 {
		w, answers = w[:i], w[i:]
	}
	if ok, err := r.rule(l, w, &rule); err != nil || !ok {
		return err
	}
	if err := readAnswers(l, answers, &rule); err != nil {
		return err
	}

	if rule.Match.Kind == MatchPrefix || rule.Match.Kind == MatchSubstring {
		// CoreDNS makes these end with a dot too, so they match only up to the end of a label.
		rule.Match.Text = mdns.Fqdn(rule.Match.Text)
		if rule.Field == RewriteName {
			rule.To = mdns.Fqdn(rule.To)
		}
	}

	if rule.Field == RewriteName && rule.Match.Kind != MatchExact && !rule.AnswerAuto &&
		!slices.ContainsFunc(rule.Answers, func(a AnswerRewrite) bool { return !a.Value }) {
		r.note(l, "rewrite: minato gives the records the name that was asked for, but CoreDNS needs `answer auto` for that")
	}

	all := configOf(r, "rewrite", new(Rewrites))
	*all = append(*all, rule)
	if rule.Field == RewriteName {
		r.current().RewritesNames = true
	}
	return l.check(Rewrites{rule})
}

// rule reads what is replaced, and by what; ok is false for a rule that is not supported, about which it warns.
func (r *reader) rule(l *line, w []string, rule *Rewrite) (ok bool, err error) {
	takes := map[string]int{"name": 2, "type": 2, "ttl": 2, "rcode": 3} // arguments after the kind of match
	fields := map[string]RewriteField{
		"name":  RewriteName,
		"type":  RewriteType,
		"ttl":   RewriteTTL,
		"rcode": RewriteRcode,
	}
	if len(w) > 0 {
		w[0] = strings.ToLower(w[0])
	}
	if len(w) == 0 || takes[w[0]] == 0 {
		r.warn(l, "rewrite %s is not supported, so it has no effect", strings.Join(w[:min(1, len(w))], " "))
		return false, nil
	}

	rule.Field = fields[w[0]]
	args := w[1:]
	if rule.Field != RewriteType && len(args) > takes[w[0]] {
		if rule.Match.Kind, ok = matchKinds[strings.ToLower(args[0])]; !ok && len(args) > takes[w[0]]+1 {
			return false, l.errorf("rewrite %s has too many arguments; each rule needs a rewrite of its own", w[0])
		} else if !ok {
			r.warn(l, "rewrite %s %s is not supported, so it has no effect", w[0], args[0])
			return false, nil
		}
		args = args[1:]
	}

	if len(args) == 3 && rule.Field == RewriteName && args[2] == "metadata" {
		r.warn(l, "rewrite with metadata is not supported, so it has no effect")
		return false, nil
	}
	if len(args) != takes[w[0]] {
		return false, l.errorf("rewrite %s needs %d arguments; before them may be exact, prefix, suffix, substring or regex",
			w[0], takes[w[0]])
	}

	switch rule.Field {
	case RewriteType:
		rule.From, rule.To = args[0], args[1]
	case RewriteTTL:
		rule.Match.Text = args[0]
		if rule.TTLRange, ok = lifetimes(args[1]); !ok {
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

// lifetimes reads "30", "5-30", "5-" or "-30".
func lifetimes(s string) (ttl [2]int, ok bool) {
	const most = 1<<31 - 1 // RFC 2181, 8
	from, to, span := strings.Cut(s, "-")
	if !span {
		to = from
	}

	ttl[1] = most
	for i, text := range []string{from, to} {
		if text == "" && span && s != "-" {
			continue
		}
		n, err := strconv.Atoi(text)
		if err != nil || n < 0 || n > most {
			return ttl, false
		}
		ttl[i] = n
	}
	return ttl, ttl[0] <= ttl[1]
}

// readAnswers reads how names in answers are changed. Only the first change needs the word "answer" before it.
func readAnswers(l *line, w []string, rule *Rewrite) error {
	add := func(value bool, from, to string) {
		rule.Answers = append(rule.Answers, AnswerRewrite{
			Value: value,
			To:    to,
			Match: Match{Kind: MatchRegex, Text: from},
		})
	}

	for len(w) > 0 {
		short := w[0] == "answer" && (len(w) == 3 || (len(w) > 3 && w[3] == "answer"))
		if w[0] == "answer" {
			w = w[1:]
		}

		switch {
		case len(w) > 0 && w[0] == "auto" && rule.Field == RewriteName:
			rule.AnswerAuto = true
			w = w[1:]
		case short: // for `answer name`
			add(false, w[0], w[1])
			w = w[2:]
		case len(w) >= 3 && (w[0] == "name" || w[0] == "value"):
			add(w[0] == "value", w[1], w[2])
			w = w[3:]
		default:
			return l.errorf("rewrite: \"answer %s\" must be `answer auto`, with a name, or `answer name` or "+
				"`answer value` with an expression and its replacement", strings.Join(w, " "))
		}
	}
	return nil
}
