package statuswriter

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/statuswriter/events"
)

// agentLabel is written as in model.Service.Selector.
const agentLabel = "app.kubernetes.io/name=minato-agent"

func selectsLabel(svc *model.Service, label string) bool {
	return svc != nil && slices.Contains(strings.Split(svc.Selector, ","), label)
}

// IsServedByAgents reports whether a Service leads to agents, which then do a job that pods could do too. svc may be
// nil.
func IsServedByAgents(svc *model.Service) bool {
	return selectsLabel(svc, agentLabel) && svc.HasReadyBackend()
}

// DNSOutageWriter records an Event on each Service that should lead to DNS servers and does not. It is for agents with
// the component dns: they lack the label and the port of CoreDNS, which other tools take for granted. One process of
// the cluster runs one.
type DNSOutageWriter struct {
	API
	Port        uint16        // of the agents' DNS servers
	ReportDelay time.Duration // how long a problem must last before it is reported; 2 s if left out
}

// Run works until ctx ends, and then returns nil.
func (w DNSOutageWriter) Run(ctx context.Context) error {
	var last *model.Snapshot
	outages := w.newRecorder(func(o model.ConfigObject, p events.Warning) { w.Log.Warn(p.Text, "service", o.Name) })
	defer outages.Start(ctx)()

	return w.WatchSnapshots(ctx, nil, func(s *model.Snapshot, _ bool) time.Duration {
		for _, c := range model.Diff(last, s).Services {
			if c.Name.Namespace != model.DNSService.Namespace {
				continue
			}
			if text := w.describeOutage(c.New); text == "" {
				outages.Forget(events.ServiceObject(c.Name))
			} else {
				outages.Set("DNS", events.ServiceObject(c.Name), cmp.Or(w.ReportDelay, defaultReportDelay),
					events.Warning{Reason: "NoDNSServer", Text: text})
			}
		}
		last = s
		return 0
	})
}

// describeOutage says why a Service of kube-system does not lead to a DNS server. It is empty if it does, or is not meant to.
func (w DNSOutageWriter) describeOutage(svc *model.Service) string {
	isDNS := func(p model.Port) bool { return p.Port == 53 }
	if svc == nil || !slices.ContainsFunc(svc.Ports, isDNS) {
		return ""
	}

	advice := fmt.Sprintf("give it the selector %s and the targetPort %d, or move to the pods minato-dns, which need "+
		"no change of any Service", agentLabel, w.Port)
	if selectsLabel(svc, model.DNSSelector) && !svc.HasReadyBackend() {
		cause := "NodeLocal DNSCache forwards to such a Service"
		if svc.Name == model.DNSService {
			cause = "`kubeadm upgrade` restores this selector"
		}
		return fmt.Sprintf("DNS queries to this Service fail, because no ready pod has the label %s (%s); %s",
			model.DNSSelector, cause, advice)
	}

	for b := range svc.AllBackends() {
		port := slices.IndexFunc(svc.Ports, func(p model.Port) bool { return p.Name == b.PortName && isDNS(p) })
		if port >= 0 && b.Addr.Port() != w.Port && selectsLabel(svc, agentLabel) {
			return fmt.Sprintf("DNS queries to this Service fail, because they go to port %d of the agents; %s",
				b.Addr.Port(), advice)
		}
	}
	return ""
}
