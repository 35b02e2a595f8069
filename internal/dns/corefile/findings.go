package corefile

import (
	"fmt"

	"minato/internal/model"
	"minato/internal/text/caddytree"
)

const (
	codeAutopathIgnored    model.DNSCode = "AutopathIgnored"
	codeClusterTTLShared   model.DNSCode = "ClusterTTLShared"
	codeDiagnosticsIgnored model.DNSCode = "DiagnosticsIgnored"
	codeHostsFileMissing   model.DNSCode = "HostsFileMissing"
	codeLogFormatIgnored   model.DNSCode = "LogFormatIgnored"
)

// harmlessWarnings lists the warnings that do not change the addresses that clients get. Each value is the text for the
// reference documentation.
var harmlessWarnings = map[model.DNSCode]string{
	codeAutopathIgnored:    "`autopath @kubernetes` has no effect",
	codeClusterTTLShared:   "the lowest TTL of several `kubernetes` directives applies",
	codeDiagnosticsIgnored: "a plugin such as `trace` has no effect",
	codeHostsFileMissing: "the `hosts` file is neither in a ConfigMap nor mounted. Files in a custom image are not " +
		"detected",
	codeLogFormatIgnored: "the `log` format has no effect",
}

// IsHarmless reports whether a warning leaves the addresses in answers unchanged. Any other warning blocks a migration
// from CoreDNS.
func IsHarmless(p model.DNSProblem) bool { return harmlessWarnings[p.Code] != "" }

// warn reports a part of the Corefile that has no effect, or a different effect than in CoreDNS.
func (p *parser) warn(l *line, format string, v ...any) {
	p.warnProblem(l, model.DNSProblem{Text: fmt.Sprintf(format, v...)})
}

// warnProblem is like warn, for a problem that has a code or advice.
func (p *parser) warnProblem(l *line, problem model.DNSProblem) {
	p.recordProblem(&p.config.Warnings, l, problem)
}

// noteDifference reports a part of the Corefile that works as intended in minato, but would not work in CoreDNS.
func (p *parser) noteDifference(l *line, format string, v ...any) {
	p.recordProblem(&p.config.Notes, l, model.DNSProblem{Text: fmt.Sprintf(format, v...)})
}

// recordProblem appends problem to problems, with the position of l. It skips duplicates, because a server block is
// parsed once for each of its zones. It also skips problems in the built-in Corefile.
func (p *parser) recordProblem(problems *[]model.DNSProblem, l *line, problem model.DNSProblem) {
	problem.File = l.file
	problem.Text = l.errorf("%s", problem.Text).Error()

	inDefaultCorefile := p.usesDefaultCorefile && l.file == caddytree.MainFile
	if p.reportedProblems[problem] || inDefaultCorefile {
		return
	}

	*problems = append(*problems, problem)
	p.reportedProblems[problem] = true
}
