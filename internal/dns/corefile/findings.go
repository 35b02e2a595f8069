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

// harmlessWarnings lists the warnings after which clients still get the same addresses, each with its text for the reference.
var harmlessWarnings = map[model.DNSCode]string{
	codeAutopathIgnored:    "`autopath @kubernetes` has no effect",
	codeClusterTTLShared:   "the lowest TTL of several `kubernetes` directives applies",
	codeDiagnosticsIgnored: "a plugin such as `trace` has no effect",
	codeHostsFileMissing: "the `hosts` file is neither in a ConfigMap nor mounted. Files in a custom image are not " +
		"detected",
	codeLogFormatIgnored: "the `log` format has no effect",
}

// IsHarmless reports whether a warning is only a difference. All others block a move.
func IsHarmless(p model.DNSProblem) bool { return harmlessWarnings[p.Code] != "" }

// warn reports a part of the Corefile that has no effect, or not the one that it has with CoreDNS.
func (r *parser) warn(l *line, format string, v ...any) {
	r.warnProblem(l, model.DNSProblem{Text: fmt.Sprintf(format, v...)})
}

// warnProblem is warn with a code or advice.
func (r *parser) warnProblem(l *line, p model.DNSProblem) { r.recordProblem(&r.config.Warnings, l, p) }

// noteDifference reports a part of the Corefile that works as it was meant, but would not with CoreDNS.
func (r *parser) noteDifference(l *line, format string, v ...any) {
	r.recordProblem(&r.config.Notes, l, model.DNSProblem{Text: fmt.Sprintf(format, v...)})
}

// recordProblem adds a problem once: a server block is read again for each of its zones.
func (r *parser) recordProblem(problems *[]model.DNSProblem, l *line, p model.DNSProblem) {
	p.File, p.Text = l.file, l.errorf("%s", p.Text).Error()
	if !r.reportedProblems[p] && (!r.usesDefault || l.file != caddytree.MainFile) {
		*problems, r.reportedProblems[p] = append(*problems, p), true
	}
}
