package corefile

import (
	"encoding/binary"
	"log/slog"
	"slices"
	"strings"

	mdns "github.com/miekg/dns"

	"minato/internal/dns/directive"
	"minato/internal/model"
)

var errorsPlugin = plugin{
	name:     "errors",
	parse:    (*parser).parseErrors,
	onRepeat: repeatMerged,
	doc:      "logs queries that no upstream answered",
}

func (r *parser) parseErrors(*line) error {
	r.config.Server.LogErrors = true
	return nil
}

var logPlugin = plugin{
	name:  "log",
	parse: (*parser).parseLog,
	doc:   "names and `class`, but no custom format",
}

// logRules are those of a server block. The first one whose zones have a name decides.
type logRules []logRule

type logRule struct {
	Zones   directive.Zones
	Classes []string // empty: all
}

// parseLog reads "log [NAMES...] [FORMAT]". As with CoreDNS, a single argument is a name.
func (r *parser) parseLog(l *line) error {
	names := l.words[1:]
	if last := len(names) - 1; last >= 0 && strings.Contains(names[last], "{") {
		r.warnProblem(l, model.DNSProblem{Code: codeLogFormatIgnored, Text: "the format of log has no effect: minato has its own"})
		names = names[:max(last, 1)]
	} else if last < 0 {
		names = []string{"."}
	}

	var rule logRule
	for _, name := range names {
		zones, _ := directive.ParseZones([]string{name}) // as with CoreDNS, an invalid name matches no query
		rule.Zones = append(rule.Zones, zones...)
	}

	for _, option := range l.block {
		if option.words[0] != "class" {
			r.warn(option, "option %q of log is not supported, so it has no effect", option.words[0])
			continue
		}
		for _, class := range option.words[1:] {
			if !slices.Contains([]string{"success", "denial", "error", "all"}, class) {
				r.warn(option, "log: class %q is not success, denial, error or all, so it has no effect", class)
			}
			rule.Classes = append(rule.Classes, class)
		}
	}

	if slices.Contains(rule.Classes, "all") {
		rule.Classes = nil
	}

	rules := pluginConfig(r, "log", new(logRules))
	*rules = append(*rules, rule)
	return nil
}

// Compile is for directive.Plugin.
func (rs logRules) Compile() (directive.Handler, error) {
	observer := directive.Observer(rs.logQuery)
	return func(*directive.Query) directive.Action { return observer }, nil
}

func (rs logRules) logQuery(log *slog.Logger, q *directive.Query, reply []byte) {
	class, rcode := classifyReply(reply)
	matchesClass := func(rule logRule) bool { return len(rule.Classes) == 0 || slices.Contains(rule.Classes, class) }
	if !slices.ContainsFunc(rs, matchesClass) { // spares most queries the comparison of names
		return
	}
	i := slices.IndexFunc(rs, func(rule logRule) bool { return rule.Zones.Contains(q.Name.Wire()) })
	if i >= 0 && matchesClass(rs[i]) {
		log.Info("dns: question", "name", q.Name.String(), "type", mdns.Type(q.Type).String(), "client", q.Client,
			"rcode", mdns.RcodeToString[rcode])
	}
}

// classifyReply reads the header of a reply. A dropped query has the response code -1.
func classifyReply(reply []byte) (class string, rcode int) {
	if len(reply) == 0 {
		return "error", -1
	}
	rcode = int(reply[3] & 15)
	switch answers := binary.BigEndian.Uint16(reply[6:]); {
	case rcode == mdns.RcodeSuccess && answers > 0:
		return "success", rcode
	case rcode == mdns.RcodeSuccess || rcode == mdns.RcodeNameError:
		return "denial", rcode
	}
	return "error", rcode
}
