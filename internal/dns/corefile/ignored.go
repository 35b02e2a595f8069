package corefile

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/model"
)

// This file has the plugins that have no effect.

func notSupportedText(l *line) string {
	return fmt.Sprintf("directive %q is not supported, so it has no effect", l.words[0])
}

func (r *parser) warnUnsupported(l *line) error {
	r.warn(l, "%s", notSupportedText(l))
	return nil
}

// noopPlugin is a plugin that needs no work: minato always does what it asks for, or only CoreDNS needs it.
func noopPlugin(name string, onRepeat repeatPolicy) plugin {
	return plugin{
		name:     name,
		onRepeat: onRepeat,
		parse:    func(*parser, *line) error { return nil },
		doc:      "always on, or not needed",
	}
}

// diagnosticPlugin is a plugin that changes no answer.
func diagnosticPlugin(name string) plugin {
	return plugin{
		name: name,
		doc:  "ignored, with an Event",
		parse: func(r *parser, l *line) error {
			r.warnProblem(l, model.DNSProblem{Code: codeDiagnosticsIgnored, Text: notSupportedText(l)})
			return nil
		},
	}
}

var bufsizePlugin = plugin{
	name: "bufsize",
	doc:  "only 1232",
	parse: func(r *parser, l *line) error {
		if args := strings.Join(l.words[1:], " "); args != "" && args != "1232" {
			r.warn(l, "bufsize %s has no effect, because minato's limit is always 1232 bytes", args)
		}
		return nil
	},
}

var autopathPlugin = plugin{
	name:  "autopath",
	parse: (*parser).parseAutopath,
	doc:   "[ignored](#autopath-and-ndots)",
}

// parseAutopath is harmless only with the pods' own search path. That of a file may have domains that clients do not try.
func (r *parser) parseAutopath(l *line) error {
	if l.words[len(l.words)-1] != "@kubernetes" {
		return r.warnUnsupported(l)
	}
	r.warnProblem(l, model.DNSProblem{
		Code:   codeAutopathIgnored,
		Text:   "autopath has no effect: clients try their search domains by themselves, with more queries",
		Advice: `to save queries, give pods ndots: 2 with dnsConfig: {options: [{name: ndots, value: "2"}]}`,
	})
	return nil
}

// externalZonePlugin is a plugin that serves zones which another server can keep. They start at this word of its line.
func externalZonePlugin(name string, firstZone int) plugin {
	return plugin{
		name: name,
		doc:  "not supported; [keep the zone on a CoreDNS](../migrate/coredns.md#keep-a-zone-on-coredns)",
		parse: func(r *parser, l *line) error {
			zones, _ := r.directiveZones(l, l.words[min(firstZone, len(l.words)):]) // without zones, there is no advice
			r.warnProblem(l, model.DNSProblem{Text: notSupportedText(l), Advice: r.delegationAdvice(zones)})
			return nil
		},
	}
}

// delegationAdvice says how to keep zones on a CoreDNS. It is empty if that would take the cluster's names along.
func (r *parser) delegationAdvice(zones []string) string {
	if len(zones) == 0 || slices.ContainsFunc(zones, func(zone string) bool { return isInZone(r.env.Domain, zone) }) {
		return ""
	}
	return fmt.Sprintf("move it to a second CoreDNS with its own Service, and give a server block `%s` the line "+
		"`forward . CLUSTER-IP`; see \"Keep a zone on CoreDNS\" in docs/migrate/coredns.md",
		strings.Join(zones[:min(len(zones), 16)], " "))
}

var viewPlugin = plugin{
	name:  "view",
	parse: (*parser).parseView,
	doc:   "not supported; the whole server block is skipped",
}

// parseView is the only directive of its server block that is read.
func (r *parser) parseView(l *line) error {
	problem := model.DNSProblem{
		Advice: r.delegationAdvice(r.blockZones),
		Text: "minato cannot evaluate a view, so the server block " +
			strings.Join(r.blockZones, " ") + " serves nobody",
	}
	for _, option := range l.block {
		if expr := strings.Join(option.words, " "); strings.Contains(expr, "_ip") || strings.Contains(expr, "metadata") {
			problem.Advice = "stay with CoreDNS if you need it: behind `forward`, a view would see minato as its only client"
		}
	}
	r.warnProblem(l, problem)
	return nil
}
