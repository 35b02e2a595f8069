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

// agentLabel is the label of the agent pods, in the format of model.Service.Selector.
const agentLabel = "app.kubernetes.io/name=minato-agent"

// selectsLabel reports whether the selector of svc includes label, given as "key=value". svc may be nil.
func selectsLabel(svc *model.Service, label string) bool {
	return svc != nil && slices.Contains(strings.Split(svc.Selector, ","), label)
}

// IsServedByAgents reports whether svc selects the agents, rather than dedicated DNS or Ingress pods, and has a ready
// endpoint. svc may be nil.
func IsServedByAgents(svc *model.Service) bool {
	return selectsLabel(svc, agentLabel) && svc.HasReadyBackend()
}

// DNSOutageWriter records an Event on each DNS Service whose queries reach no DNS server. Only the leader runs it.
//
// This happens when the agents serve DNS and a tool such as kubeadm points the Service at CoreDNS's label or port,
// which the agents do not have.
type DNSOutageWriter struct {
	API
	Port        uint16        // port on which the agents serve DNS
	ReportDelay time.Duration // how long a problem must last before it is reported; default 2 s
}

// Run records Events until ctx is canceled. It always returns nil.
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

// describeOutage explains why a Service in kube-system does not reach a DNS server. It returns "" if the Service works,
// or is not a DNS Service.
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

	// The Service may select the agents, but send port 53 to the wrong target port.
	for b := range svc.AllBackends() {
		port := slices.IndexFunc(svc.Ports, func(p model.Port) bool { return p.Name == b.PortName && isDNS(p) })
		if port >= 0 && b.Addr.Port() != w.Port && selectsLabel(svc, agentLabel) {
			return fmt.Sprintf("DNS queries to this Service fail, because they go to port %d of the agents; %s",
				b.Addr.Port(), advice)
		}
	}
	return ""
}
