package policies

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/statuswriter/events"
	"minato/internal/text/plural"
)

const statusRowName = "network policies"

// EngineState returns the enforcement state that `minato explain` needs.
func (e *Enforcer) EngineState() *netpol.EngineState {
	engine := &netpol.EngineState{Mode: e.cfg.Mode, ProxyPods: netpol.ProxyPodsWithListeners(e.cfg.Source.Current())}
	for name := range e.QuarantinedPolicies() {
		engine.FailClosedPolicies = append(engine.FailClosedPolicies, name.String())
	}
	slices.Sort(engine.FailClosedPolicies)
	return engine
}

func (e *Enforcer) PolicyCount() int { return e.policies.Len() }

// ModeWarning returns a warning if the cluster has policies but the mode does not enforce them, and "" otherwise.
func (e *Enforcer) ModeWarning() string {
	if e.policies.Len() == 0 {
		return ""
	}
	return e.cfg.Mode.Warning()
}

// reporter publishes the Enforcer's state to the status board and as Events.
type reporter struct {
	*Enforcer
	events        *events.Recorder
	lastLoggedErr string // avoids logging the same error repeatedly
}

func newReporter(e *Enforcer) *reporter {
	return &reporter{
		Enforcer: e,
		events: events.New(events.Config{
			Client: e.cfg.Client,
			Events: e.cfg.Events,
			Log:    e.cfg.Log,
		}),
	}
}

// publishFindings shows the last sync error, or else err, and any warnings on the status board. idle is true if there
// are neither errors nor policies, so that periodic maintenance can pause.
func (r *reporter) publishFindings(ctx context.Context, err error) (idle bool) {
	r.mu.Lock()
	err = cmp.Or(r.syncErr, err)
	r.mu.Unlock()
	if ctx.Err() != nil {
		return true
	}

	var findings []status.Observation
	if err == nil {
		r.lastLoggedErr = ""
	} else {
		findings = append(findings, status.Observation{
			Subsystem: statusRowName,
			Broken:    true,
			Text: "cannot apply the changes: " + err.Error() +
				"; to do without NetworkPolicies, run `minato up --replace --network-policy off`",
		})
		if r.lastLoggedErr != err.Error() {
			r.lastLoggedErr = err.Error()
			r.cfg.Log.Error("applying the NetworkPolicies failed; trying again", "error", err)
		}
	}

	if text := r.ModeWarning(); text != "" {
		findings = append(findings, status.Observation{Subsystem: statusRowName, Text: text})
	}

	r.cfg.Board.SetFindings(statusRowName, append(findings, r.reportOversizedPolicies()...)...)
	r.statusPublished.Notify()
	return err == nil && r.policies.Len() == 0
}

// reportOversizedPolicies records Events and returns findings for the policies that fail closed because they are too
// large.
func (r *reporter) reportOversizedPolicies() (findings []status.Observation) {
	problems := events.ProblemsByObject{}
	var texts []string
	for name, reason := range r.QuarantinedPolicies() {
		if p := r.policies.Get(name); p != nil {
			text := "isolates its pods, but grants nothing, because " + reason + "; make it smaller"
			problems.Add(model.ConfigObject{APIVersion: "networking.k8s.io/v1", Kind: "NetworkPolicy", Name: name, UID: p.UID},
				"PolicyTooLarge", "This policy "+text)
			texts = append(texts, name.String()+" "+text)
		}
	}

	r.events.Replace(statusRowName, 0, problems)
	slices.Sort(texts)
	for _, text := range plural.Truncate(texts, 3) {
		findings = append(findings, status.Observation{Subsystem: statusRowName, Text: text})
	}
	return findings
}

// publishEngineState records the enforcement state in an annotation of the DNS Service, for clients that can reach only
// the API. It runs in its own goroutine until ctx is done, because a webhook may delay the write.
func (e *Enforcer) publishEngineState(ctx context.Context) {
	var published *netpol.EngineState
	var publishedOn *model.Service // the DNS Service as of the last write; nil before the first write
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-e.statusPublished:
		case <-retry:
		}

		// Without policies, engine stays nil, which removes the annotation.
		var engine *netpol.EngineState
		if e.policies.Len() > 0 {
			engine = e.EngineState()
		}

		// Any update of the Service may have removed the annotation, so write it again then.
		dnsService := e.cfg.Source.Current().Service(model.DNSService)
		mayHaveLostAnnotation := engine != nil && dnsService != publishedOn
		if publishedOn != nil && reflect.DeepEqual(engine, published) && !mayHaveLostAnnotation {
			continue
		}

		if dnsService != nil && e.cfg.PublishNetworkPolicyState(ctx, engine) == nil {
			published = engine
			publishedOn = dnsService
		} else {
			retry = time.After(5 * time.Second)
		}
	}
}

// Collector returns a collector for the NetworkPolicy metrics of a node.
func (e *Enforcer) Collector(node string) prometheus.Collector {
	policies := prometheus.NewDesc("minato_network_policies",
		"NetworkPolicies by what becomes of them: enforce, audit, off, or closed if one is too large to grant anything.",
		[]string{"state"}, nil)
	denied := prometheus.NewDesc("minato_network_policy_denied_packets_total",
		"First packets of connections that NetworkPolicies have denied. In the mode audit, they have passed.",
		[]string{"direction"}, nil)

	return prometheus.CollectorFunc(func(out chan<- prometheus.Metric) {
		closed := len(e.QuarantinedPolicies())
		countsByState := map[string]int{string(e.cfg.Mode): max(e.policies.Len()-closed, 0), "closed": closed}
		for state, n := range countsByState {
			out <- prometheus.MustNewConstMetric(policies, prometheus.GaugeValue, float64(n), state)
		}
		if packets, err := e.DeniedPackets(node); err == nil {
			for d, n := range packets {
				out <- prometheus.MustNewConstMetric(denied, prometheus.CounterValue, float64(n), string(d))
			}
		}
	})
}
