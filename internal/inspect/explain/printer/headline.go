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

// header is the beginning of an explanation. For a failure, it is all that most readers need.
type header struct {
	verdict, cause, fix        string
	findOut, calculatedVerdict string   // for an unknown verdict: how to find out, and what the known objects give
	nextObstacle               string   // the obstacle after the fix
	advice                     []string // stands in for the fix
	laterAdvice                []string // follows the steps
}

// mayFail reports whether the connection fails, or may do so.
func mayFail(r explain.Result) bool { return r.Verdict != explain.Delivered || r.Doubt != "" }

// newHeader returns the head of r. For a terminal, it leaves out repetitions; a pipe gets each line whole.
func newHeader(r explain.Result, l layout.Layout) header {
	h := header{verdict: r.Headline(), cause: r.Cause, fix: r.Fix}
	if unknown := r.Unknown; unknown.Text != "" {
		h.findOut, h.calculatedVerdict = unknown.Fix, r.CalculatedHeadline()
		if h.cause == unknown.Text || h.cause == r.Reason {
			h.cause = ""
		}
		if h.fix == unknown.Fix {
			h.fix = ""
		}
	} else if l.IsTerminal() && h.cause != "" {
		h.separateCause(r)
	}

	if n := r.NetworkPolicies; n != nil {
		h.nextObstacle = n.NextObstacle
	}

	advice := r.Advice
	if l.IsTerminal() {
		advice = h.dropRepeatedAdvice(advice, l)
	}

	if mayFail(r) && h.fix+h.findOut == "" {
		h.advice = advice
	} else {
		h.laterAdvice = advice
	}
	return h
}

// separateCause takes the cause out of the verdict's line.
func (h *header) separateCause(r explain.Result) {
	before, endsWithCause := strings.CutSuffix(h.verdict, ": "+h.cause)
	switch {
	case r.Doubt != "" && strings.HasPrefix(h.cause, r.Doubt):
		r.Doubt = "connections may fail"
		if r.Probe != nil {
			r.Doubt = "something seems wrong"
		}
		if r.Reason == "" && slices.ContainsFunc(r.Backends, func(c explain.Backend) bool { return !isDelivered(c) }) {
			h.verdict = "probably " + r.CalculatedHeadline() // it counts them
		} else {
			h.verdict = r.Headline()
		}
	case endsWithCause:
		h.verdict = before
	case r.Reason != "" && strings.HasPrefix(h.cause, r.Reason):
		h.verdict = strings.Replace(h.verdict, ": "+r.Reason, "", 1)
	}

	if h.verdict == string(r.Verdict) {
		h.verdict += failureLocation(r)
	}
}

// failureLocation says in a few words who refuses a connection, or where it ends. It is empty if that is not known.
func failureLocation(r explain.Result) string {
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

// dropRepeatedAdvice returns the advice that adds something to the head. If the output is folded, each piece also loses the
// clauses at its beginning that the head has in other words.
func (h header) dropRepeatedAdvice(advice []string, l layout.Layout) (kept []string) {
	for _, text := range advice {
		short := text
		for short != "" {
			clause, after := cutFirstClause(short)
			if !h.mentions(clause) {
				break
			}
			short = after
		}

		switch {
		case l.IsCompact() && short != "":
			kept = append(kept, short)
		case !l.IsCompact() && !h.isCauseOrFix(text):
			kept = append(kept, text)
		}
	}
	return kept
}

// isCauseOrFix reports whether a text is the cause, the fix, or both with punctuation between them.
func (h header) isCauseOrFix(text string) bool {
	return strings.Trim(strings.TrimSuffix(strings.TrimPrefix(text, h.cause), h.fix), ":;, ") == ""
}

// mentions reports whether the head has all words of a text, apart from those that a rewording changes.
func (h header) mentions(text string) bool {
	known := normalizedWords(strings.Join(append([]string{h.verdict, h.calculatedVerdict, h.cause, h.fix, "a an the it is are"},
		h.advice...), " "))
	return !slices.ContainsFunc(normalizedWords(text), func(word string) bool { return !slices.Contains(known, word) })
}

// normalizedWords splits a text into words without their punctuation and their plural s.
// A text between backticks is one word.
func normalizedWords(text string) (words []string) {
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

// cutFirstClause cuts a text at its first colon or semicolon outside of backticks.
func cutFirstClause(text string) (clause, after string) {
	quoted := false
	for i, r := range text {
		quoted = quoted != (r == '`')
		if !quoted && (r == ':' || r == ';') && strings.HasPrefix(text[i+1:], " ") {
			return text[:i], text[i+2:]
		}
	}
	return text, ""
}

func (p printer) printHeader(h header) {
	p.Add("verdict", h.verdict)
	p.addIfNotEmpty("find out", h.findOut)
	p.addIfNotEmpty("if not", h.calculatedVerdict)
	p.addIfNotEmpty("cause", h.cause)
	p.addIfNotEmpty("fix", h.fix)
	p.addIfNotEmpty("then", h.nextObstacle)
	p.addLines("try", h.advice)
}

// addIfNotEmpty prints a line unless its text is empty.
func (p printer) addIfNotEmpty(label, text string) {
	if text != "" {
		p.Add(label, text)
	}
}
