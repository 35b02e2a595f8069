package statuswriter

import (
	"cmp"
	"context"
	"time"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/statuswriter/events"
)

// DNSConfigWriter records Events about the lines in CoreDNS' ConfigMaps that are not in force, each on the ConfigMap
// that has the line. One process of the cluster runs one.
type DNSConfigWriter struct {
	API
	Check    func(*model.DNSConfig) []model.DNSProblem
	InDNSPod bool // it runs in a DNS pod, and so records nothing while agents are the cluster's DNS servers
}

// Run works until ctx ends, and then returns nil.
func (w DNSConfigWriter) Run(ctx context.Context) error {
	var checked *model.DNSConfig
	recorder := w.newRecorder(nil)
	defer recorder.Start(ctx)()
	return w.WatchSnapshots(ctx, nil, func(s *model.Snapshot, _ bool) time.Duration {
		if s.DNS == checked || (w.InDNSPod && IsServedByAgents(s.Service(model.DNSService))) {
			return 0
		}
		recorder.Replace("DNS", 0, nil) // each edit gets its Events, also if it has left a problem as it was
		recorder.Replace("DNS", 0, w.findProblems(s.DNS))
		checked = s.DNS
		return 0
	})
}

func (w DNSConfigWriter) findProblems(c *model.DNSConfig) events.ProblemsByObject {
	problems := events.ProblemsByObject{}
	for _, p := range w.Check(c) {
		reason := "NotSupported"
		text := p.String()
		if p.Invalid {
			reason = "InvalidCorefile"
			text = p.Text + ". The earlier DNS settings stay in force"
		}
		name := model.ObjectName{
			Namespace: source.DNSConfigNamespace,
			Name:      cmp.Or(c.ConfigMaps[p.File], source.DNSConfigName),
		}
		problems.Add(model.ConfigObject{APIVersion: "v1", Kind: "ConfigMap", Name: name}, reason, text)
	}
	return problems
}
