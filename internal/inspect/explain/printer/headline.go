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

// header holds the first lines of an explanation. For a failure, most readers need nothing else.
type header struct {
	verdict, cause, fix string
	// If the verdict is unknown, these say how to find it out, and what the verdict is for the objects that were read.
	howToFindOut, calculatedVerdict string
	nextObstacle                    string   // what would block the connection after the fix
	advice                          []string // printed in the header if there is no fix
	adviceAfterSteps                []string
}

// mayFail reports whether the connection fails, or may do so.
func mayFail(r explain.Result) bool { return r.Verdict != explain.Delivered || r.Doubt != "" }

// newHeader builds the header for result r, without repeated text.
func newHeader(r explain.Result, l layout.Layout) header {
	h := header{verdict: r.Headline(), cause: r.Cause, fix: r.Fix}
	// For an unknown verdict, drop the cause and the fix if they only repeat other header lines.
	if unknown := r.MissingFact; unknown.Text != "" {
		h.howToFindOut = unknown.Fix
		h.calculatedVerdict = r.CalculatedHeadline()
		if h.cause == unknown.Text || h.cause == r.Reason {
			h.cause = ""
		}
		if h.fix == unknown.Fix {
			h.fix = ""
		}
	} else if h.cause != "" {
		h.removeCauseFromVerdict(r)
	}

	if n := r.NetworkPolicies; n != nil {
		h.nextObstacle = n.NextObstacle
	}

	// If a failure has no fix, the advice takes its place in the header.
	advice := h.dropRepeatedAdvice(r.Advice, l)
	if mayFail(r) && h.fix == "" && h.howToFindOut == "" {
		h.advice = advice
	} else {
		h.adviceAfterSteps = advice
	}
	return h
}

// removeCauseFromVerdict removes the cause from the verdict line, because the cause has its own line.
func (h *header) removeCauseFromVerdict(r explain.Result) {
	before, endsWithCause := strings.CutSuffix(h.verdict, ": "+h.cause)
	switch {
	case r.Doubt != "" && strings.HasPrefix(h.cause, r.Doubt):
		// Replace the specific doubt, which the cause line shows, with generic words. This changes only a copy of r.
		r.Doubt = "connections may fail"
		if r.Probe != nil {
			r.Doubt = "something seems wrong"
		}
		if r.Reason == "" && slices.ContainsFunc(r.Backends, func(c explain.Backend) bool { return !isDelivered(c) }) {
			h.verdict = "probably " + r.CalculatedHeadline() // says how many backends fail
		} else {
			h.verdict = r.Headline()
		}
	case endsWithCause:
		h.verdict = before
	case r.Reason != "" && strings.HasPrefix(h.cause, r.Reason):
		h.verdict = strings.Replace(h.verdict, ": "+r.Reason, "", 1)
	}

	// If only one word such as "refused" is left, add where the connection fails.
	if h.verdict == string(r.Verdict) {
		h.verdict += failureLocation(r)
	}
}

// failureLocation returns a suffix for the verdict that says who refuses the connection or where it is dropped. It
// returns "" if that is not known.
func failureLocation(r explain.Result) string {
	target := model.PrefixIfNotEmpty("Service ", r.Service)
	if target == "" && r.Addr.IsValid() {
		target = explain.FormatAddrPort(r.Addr)
	}

	var refusing []string // pods that are known to refuse the connection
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

// dropRepeatedAdvice removes the advice that only repeats the header. For compact output, it also cuts such repetitions
// off the start of each advice.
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
		case !l.Verbose && short != "":
			kept = append(kept, short)
		case l.Verbose && !h.isCauseOrFix(text):
			kept = append(kept, text)
		}
	}
	return kept
}

// isCauseOrFix reports whether text consists only of the header's cause, its fix, or both joined by punctuation.
func (h header) isCauseOrFix(text string) bool {
	return strings.Trim(strings.TrimSuffix(strings.TrimPrefix(text, h.cause), h.fix), ":;, ") == ""
}

// mentions reports whether every word of text occurs in the header. It ignores filler words, punctuation and plurals,
// so that a rewording counts too.
func (h header) mentions(text string) bool {
	const fillerWords = "a an the it is are"
	texts := append([]string{h.verdict, h.calculatedVerdict, h.cause, h.fix, fillerWords}, h.advice...)
	known := normalizedWords(strings.Join(texts, " "))
	return !slices.ContainsFunc(normalizedWords(text), func(word string) bool { return !slices.Contains(known, word) })
}

// normalizedWords splits a text into words, and strips punctuation and a trailing "s" from each. A text between
// backticks is one word.
func normalizedWords(text string) (words []string) {
	for i, part := range strings.Split(text, "`") {
		// Every second part lies between backticks.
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
		if r == '`' {
			quoted = !quoted
		}
		if !quoted && (r == ':' || r == ';') && strings.HasPrefix(text[i+1:], " ") {
			return text[:i], text[i+2:]
		}
	}
	return text, ""
}

func (p printer) printHeader(h header) {
	p.Add("verdict", h.verdict)
	p.addIfNotEmpty("find out", h.howToFindOut)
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
