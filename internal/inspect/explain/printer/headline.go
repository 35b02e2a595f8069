package printer

import (
	"slices"
	"strings"
	"unicode"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/layout"
	"minato/internal/text/plural"
)

// head is the beginning of an explanation. For a failure, it is all that most readers need.
type head struct {
	verdict, cause, fix string
	settle, otherwise   string   // for an unknown verdict: how to find out, and what the known objects give
	next                string   // the obstacle after the fix
	advice              []string // stands in for the fix
	laterAdvice         []string // follows the steps
}

// failing reports whether the connection fails, or may do so.
func failing(r explain.Result) bool { return r.Verdict != explain.Delivered || r.Doubt != "" }

// headOf returns the head of r. For a terminal, it leaves out repetitions; a pipe gets each line whole.
func headOf(r explain.Result, l layout.Layout) head {
	h := head{verdict: r.Headline(), cause: r.Cause, fix: r.Fix}
	if gap := r.Unknown; gap.Text != "" {
		h.settle, h.otherwise = gap.Fix, r.CalculatedHeadline()
		if h.cause == gap.Text || h.cause == r.Reason {
			h.cause = ""
		}
		if h.fix == gap.Fix {
			h.fix = ""
		}
	} else if l.IsTerminal() && h.cause != "" {
		h.separateCause(r)
	}

	if n := r.NetworkPolicies; n != nil {
		h.next = n.NextObstacle
	}

	advice := r.Advice
	if l.IsTerminal() {
		advice = h.unsaid(advice, l)
	}

	if failing(r) && h.fix+h.settle == "" {
		h.advice = advice
	} else {
		h.laterAdvice = advice
	}
	return h
}

// separateCause takes the cause out of the verdict's line.
func (h *head) separateCause(r explain.Result) {
	before, last := strings.CutSuffix(h.verdict, ": "+h.cause)
	switch {
	case r.Doubt != "" && strings.HasPrefix(h.cause, r.Doubt):
		r.Doubt = "connections may fail"
		if r.Probe != nil {
			r.Doubt = "something seems wrong"
		}
		if r.Reason == "" && slices.ContainsFunc(r.Backends, func(c explain.Backend) bool { return !answers(c) }) {
			h.verdict = "probably " + r.CalculatedHeadline() // it counts them
		} else {
			h.verdict = r.Headline()
		}
	case last:
		h.verdict = before
	case r.Reason != "" && strings.HasPrefix(h.cause, r.Reason):
		h.verdict = strings.Replace(h.verdict, ": "+r.Reason, "", 1)
	}

	if h.verdict == string(r.Verdict) {
		h.verdict += where(r)
	}
}

// where says in a few words who refuses a connection, or where it ends. It is empty if that is not known.
func where(r explain.Result) string {
	target := model.PrefixIfNotEmpty("Service ", r.Service)
	if target == "" && r.Addr.IsValid() {
		target = explain.FormatAddrPort(r.Addr)
	}

	var refusing []string // pods whose own programs are known to refuse
	for _, c := range r.Backends {
		if c.Verdict == explain.Refused && c.Pod != "" {
			refusing = append(refusing, c.Pod)
		}
	}

	switch {
	case r.Verdict == explain.NoSuchName && r.Lookup != nil:
		return ": " + r.Lookup.Name
	case r.Verdict == explain.NoSuchName:
		return ": " + r.To
	case r.Verdict == explain.Dropped:
		return model.PrefixIfNotEmpty(" on the way to ", target)
	case r.Verdict != explain.Refused:
		return ""
	case r.Fault == explain.FaultRedirect:
		return " after a redirect"
	case r.HTTP != nil && (r.Probe == nil || r.Probe.HasHTTPStatus()):
		return " at " + r.ProxyName()
	case len(refusing) == 1:
		return " by pod " + refusing[0]
	case len(refusing) > 1:
		return " by " + plural.Count(len(refusing), "pod") + model.PrefixIfNotEmpty(" of ", target)
	}
	return model.PrefixIfNotEmpty(" at ", target)
}

// unsaid returns the advice that adds something to the head. If the output is folded, each piece also loses the
// clauses at its beginning that the head has in other words.
func (h head) unsaid(advice []string, l layout.Layout) (rest []string) {
	for _, text := range advice {
		short := text
		for short != "" {
			clause, after := firstClause(short)
			if !h.says(clause) {
				break
			}
			short = after
		}

		switch {
		case l.IsCompact() && short != "":
			rest = append(rest, short)
		case !l.IsCompact() && !h.quotes(text):
			rest = append(rest, text)
		}
	}
	return rest
}

// quotes reports whether a text is the cause, the fix, or both with punctuation between them.
func (h head) quotes(text string) bool {
	return strings.Trim(strings.TrimSuffix(strings.TrimPrefix(text, h.cause), h.fix), ":;, ") == ""
}

// says reports whether the head has all words of a text, apart from those that a rewording changes.
func (h head) says(text string) bool {
	known := wordsOf(strings.Join(append([]string{h.verdict, h.otherwise, h.cause, h.fix, "a an the it is are"},
		h.advice...), " "))
	return !slices.ContainsFunc(wordsOf(text), func(word string) bool { return !slices.Contains(known, word) })
}

// wordsOf splits a text into words without their punctuation and their plural s.
// A text between backticks is one word.
func wordsOf(text string) (words []string) {
	for i, part := range strings.Split(text, "`") {
		if i%2 == 1 {
			words = append(words, part)
			continue
		}
		for word := range strings.FieldsSeq(part) {
			word = strings.TrimFunc(word, unicode.IsPunct)
			if word != "" {
				words = append(words, strings.TrimSuffix(word, "s"))
			}
		}
	}
	return words
}

// firstClause cuts a text at its first colon or semicolon outside of backticks.
func firstClause(text string) (clause, after string) {
	quoted := false
	for i, r := range text {
		quoted = quoted != (r == '`')
		if !quoted && (r == ':' || r == ';') && strings.HasPrefix(text[i+1:], " ") {
			return text[:i], text[i+2:]
		}
	}
	return text, ""
}

func (p printer) head(h head) {
	p.Add("verdict", h.verdict)
	p.optional("find out", h.settle)
	p.optional("if not", h.otherwise)
	p.optional("cause", h.cause)
	p.optional("fix", h.fix)
	p.optional("then", h.next)
	p.lines("try", h.advice)
}

// optional prints a line unless its text is empty.
func (p printer) optional(label, text string) {
	if text != "" {
		p.Add(label, text)
	}
}
