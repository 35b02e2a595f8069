package corefile

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/model"
)

// This file defines the plugins that have no effect in minato.

func notSupportedText(l *line) string {
	return fmt.Sprintf("directive %q is not supported, so it has no effect", l.words[0])
}

func (p *parser) warnUnsupported(l *line) error {
	p.warn(l, "%s", notSupportedText(l))
	return nil
}

// noopPlugin returns a plugin that is ignored without a warning. Either minato has the feature built in, or does not
// need it.
func noopPlugin(name string, onRepeat repeatPolicy) plugin {
	return plugin{
		name:     name,
		onRepeat: onRepeat,
		parse:    func(*parser, *line) error { return nil },
		doc:      "always on, or not needed",
	}
}

// diagnosticPlugin returns an unsupported plugin that does not affect answers, so its warning is harmless.
func diagnosticPlugin(name string) plugin {
	return plugin{
		name: name,
		doc:  "ignored, with an Event",
		parse: func(p *parser, l *line) error {
			p.warnProblem(l, model.DNSProblem{Code: codeDiagnosticsIgnored, Text: notSupportedText(l)})
			return nil
		},
	}
}

var bufsizePlugin = plugin{
	name: "bufsize",
	doc:  "only 1232",
	parse: func(p *parser, l *line) error {
		if args := strings.Join(l.words[1:], " "); args != "" && args != "1232" {
			p.warn(l, "bufsize %s has no effect, because minato's limit is always 1232 bytes", args)
		}
		return nil
	},
}

var autopathPlugin = plugin{
	name:  "autopath",
	parse: (*parser).parseAutopath,
	doc:   "[ignored](#autopath-and-ndots)",
}

// parseAutopath warns that autopath has no effect. With "autopath @kubernetes" that is harmless, because pods try their
// search domains themselves. With a file as the argument, it may list domains that clients would never try.
func (p *parser) parseAutopath(l *line) error {
	if l.words[len(l.words)-1] != "@kubernetes" {
		return p.warnUnsupported(l)
	}

	p.warnProblem(l, model.DNSProblem{
		Code:   codeAutopathIgnored,
		Text:   "autopath has no effect: clients try their search domains by themselves, with more queries",
		Advice: `to save queries, give pods ndots: 2 with dnsConfig: {options: [{name: ndots, value: "2"}]}`,
	})
	return nil
}

// externalZonePlugin returns an unsupported plugin whose warning advises moving its zones to another DNS server.
// firstZone is the index of the first zone among the words of the directive.
func externalZonePlugin(name string, firstZone int) plugin {
	return plugin{
		name: name,
		doc:  "not supported; [keep the zone on a CoreDNS](../migrate/coredns.md#keep-a-zone-on-coredns)",
		parse: func(p *parser, l *line) error {
			zones, _ := p.directiveZones(l, l.words[min(firstZone, len(l.words)):]) // on error, the warning just has no advice
			p.warnProblem(l, model.DNSProblem{Text: notSupportedText(l), Advice: p.delegationAdvice(zones)})
			return nil
		},
	}
}

// delegationAdvice explains how to keep zones on a separate CoreDNS. It returns "" if there are no zones, or if one of
// them contains the cluster domain.
func (p *parser) delegationAdvice(zones []string) string {
	containsCluster := func(zone string) bool { return isInZone(p.env.Domain, zone) }
	if len(zones) == 0 || slices.ContainsFunc(zones, containsCluster) {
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

// parseView warns that a server block with a view is not served. The other directives in that block are not parsed.
func (p *parser) parseView(l *line) error {
	problem := model.DNSProblem{
		Advice: p.delegationAdvice(p.blockZones),
		Text: "minato cannot evaluate a view, so the server block " +
			strings.Join(p.blockZones, " ") + " serves nobody",
	}
	// The usual advice is to forward the zone to a second CoreDNS. That does not help if the view depends on the client,
	// as with client_ip(), because that CoreDNS would see minato as its only client.
	for _, option := range l.block {
		expr := strings.Join(option.words, " ")
		if strings.Contains(expr, "_ip") || strings.Contains(expr, "metadata") {
			problem.Advice = "stay with CoreDNS if you need it: behind `forward`, a view would see minato as its only client"
		}
	}

	p.warnProblem(l, problem)
	return nil
}
