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

func (p *parser) parseErrors(*line) error {
	p.config.Server.LogErrors = true
	return nil
}

var logPlugin = plugin{
	name:  "log",
	parse: (*parser).parseLog,
	doc:   "names and `class`, but no custom format",
}

// logRules holds the log directives of a server block. The first rule whose zones contain the queried name decides
// whether the query is logged.
type logRules []logRule

type logRule struct {
	Zones   directive.Zones
	Classes []string // response classes to log; empty means all
}

// parseLog parses "log [NAMES...] [FORMAT]", and adds a rule to the log plugin of the current server block.
func (p *parser) parseLog(l *line) error {
	names := l.words[1:]
	if len(names) == 0 {
		names = []string{"."}
	} else if last := len(names) - 1; strings.Contains(names[last], "{") { // a format has fields such as {remote}
		p.warnProblem(l, model.DNSProblem{
			Code: codeLogFormatIgnored,
			Text: "the format of log has no effect: minato has its own",
		})
		// The last argument is the log format, so remove it from the names. If it is the only argument, CoreDNS treats it as
		// a name, so keep it.
		if len(names) > 1 {
			names = names[:last]
		}
	}

	var rule logRule
	for _, name := range names {
		zones, _ := directive.ParseZones([]string{name}) // as with CoreDNS, an invalid name matches no query
		rule.Zones = append(rule.Zones, zones...)
	}

	for _, option := range l.block {
		if option.words[0] != "class" {
			p.warn(option, "option %q of log is not supported, so it has no effect", option.words[0])
			continue
		}
		for _, class := range option.words[1:] {
			if !slices.Contains([]string{"success", "denial", "error", "all"}, class) {
				p.warn(option, "log: class %q is not success, denial, error or all, so it has no effect", class)
			}
			rule.Classes = append(rule.Classes, class)
		}
	}

	if slices.Contains(rule.Classes, "all") {
		rule.Classes = nil // an empty list matches every class
	}

	rules := findOrAddPlugin(p, "log", new(logRules))
	*rules = append(*rules, rule)
	return nil
}

// Compile implements directive.Plugin.
func (rs logRules) Compile() (directive.Handler, error) {
	observer := directive.Observer(rs.logQuery)
	return func(*directive.Query) directive.Action { return observer }, nil
}

// logQuery logs a query according to the first log rule whose zones contain the name. That rule must list the reply's
// class (success, denial or error), or no class at all.
func (rs logRules) logQuery(log *slog.Logger, q *directive.Query, reply []byte) {
	class, rcode := classifyReply(reply)
	matchesClass := func(rule logRule) bool { return len(rule.Classes) == 0 || slices.Contains(rule.Classes, class) }
	if !slices.ContainsFunc(rs, matchesClass) { // cheap check before the slower comparison of names
		return
	}

	i := slices.IndexFunc(rs, func(rule logRule) bool { return rule.Zones.Contains(q.Name.Wire()) })
	if i >= 0 && matchesClass(rs[i]) {
		log.Info("dns: question", "name", q.Name.String(), "type", mdns.Type(q.Type).String(), "client", q.Client,
			"rcode", mdns.RcodeToString[rcode])
	}
}

// classifyReply returns the response class (success, denial or error) and the response code of a packed reply. An empty
// reply means that the query was dropped, and gets the code -1.
func classifyReply(reply []byte) (class string, rcode int) {
	if len(reply) == 0 {
		return "error", -1
	}

	// The header has the response code in the low four bits of byte 3, and the number of answers in bytes 6 and 7.
	rcode = int(reply[3] & 0x0f)
	answers := binary.BigEndian.Uint16(reply[6:])
	switch {
	case rcode == mdns.RcodeSuccess && answers > 0:
		return "success", rcode
	case rcode == mdns.RcodeSuccess || rcode == mdns.RcodeNameError:
		return "denial", rcode
	}
	return "error", rcode
}
